//! Patterns of `KEYS` and `SCAN`: `*`, `?`, `[a-c]`, `[^a]` and `\`, on bytes.

use jumpgate_types::base::limits;

/// A parsed pattern. However long its text is, it has at most twice as many elements as a key has bytes.
#[derive(Debug)]
pub struct Pattern {
    elements: Vec<Element>,
    /// How many of them follow the last star.
    ending: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Element {
    Star,
    One(ByteSet),
}

/// One bit for each byte.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct ByteSet([u128; 2]);

impl Pattern {
    /// Parses a pattern for the keys of the main key space, or for shorter texts. Every text is a valid pattern.
    pub fn new(text: &[u8]) -> Self {
        Self::for_keys_of(limits::KEY_BYTES_MAX, text)
    }

    /// Parses a pattern for keys of at most `key_bytes_max`.
    pub fn for_keys_of(key_bytes_max: usize, mut rest: &[u8]) -> Self {
        let (mut elements, mut bytes) = (Vec::new(), 0);
        // What needs more bytes than a key has matches no key, whatever follows.
        while bytes <= key_bytes_max {
            let element;
            (element, rest) = match rest {
                [] => break,
                [b'*', after @ ..] => (Element::Star, &after[after.iter().take_while(|it| **it == b'*').count()..]),
                [b'?', after @ ..] => (Element::One(ByteSet::default().negated()), after),
                [b'[', set @ ..] => read_set(set),
                [b'\\', byte, after @ ..] | [byte, after @ ..] => {
                    (Element::One(ByteSet::default().with(*byte, *byte)), after)
                }
            };
            bytes += usize::from(element != Element::Star);
            elements.push(element);
        }
        let ending = elements.iter().rev().take_while(|element| **element != Element::Star).count();
        Self { elements, ending }
    }

    /// How often [`Self::matches`] may compare one byte of its text: only what follows a star is tried again.
    pub fn comparisons_per_byte(&self) -> usize {
        self.elements.iter().skip_while(|element| **element != Element::Star).count().max(1)
    }

    /// Whether it matches `text`, which is no longer than a key. The time is at most proportional to the square of that length.
    pub fn matches(&self, text: &[u8]) -> bool {
        let (mut rest, mut left) = (self.elements.as_slice(), text);
        // The pattern after the last star, and the text where it was tried last.
        let mut star: Option<(&[Element], &[u8])> = None;
        loop {
            match (rest, left) {
                ([], []) => return true,
                // What follows the last star has only one place.
                ([Element::Star, after @ ..], _) if after.len() == self.ending => {
                    let fits =
                        |(element, byte): (&Element, &u8)| matches!(element, Element::One(set) if set.contains(*byte));
                    return left.len() >= after.len() && after.iter().rev().zip(left.iter().rev()).all(fits);
                }
                ([Element::Star, after @ ..], _) => (star, rest) = (Some((after, left)), after),
                ([Element::One(set), after @ ..], [byte, next @ ..]) if set.contains(*byte) => {
                    (rest, left) = (after, next);
                }
                _ => {
                    let Some((after, [_, next @ ..])) = star else { return false };
                    (star, rest, left) = (Some((after, next)), after, next);
                }
            }
        }
    }
}

impl ByteSet {
    const fn contains(&self, byte: u8) -> bool {
        self.0[byte as usize / 128] >> (byte % 128) & 1 == 1
    }

    /// Adds the bytes from `first` to `last`.
    const fn with(mut self, first: u8, last: u8) -> Self {
        if first < 128 && last >= 128 {
            return self.with(first, 127).with(128, last);
        }
        self.0[first as usize / 128] |= (u128::MAX << (first % 128)) & (u128::MAX >> (127 - last % 128));
        self
    }

    const fn negated(self) -> Self {
        Self([!self.0[0], !self.0[1]])
    }
}

/// The common prefix of all matching keys, up to the length of a key.
pub fn literal_prefix(pattern: &[u8]) -> Vec<u8> {
    let mut prefix = Vec::new();
    let mut rest = pattern;
    loop {
        rest = match rest {
            _ if prefix.len() == limits::KEY_BYTES_MAX => return prefix,
            [] | [b'*' | b'?' | b'[', ..] | [b'\\'] => return prefix,
            [b'\\', byte, after @ ..] | [byte, after @ ..] => {
                prefix.push(*byte);
                after
            }
        };
    }
}

/// The set after a `[`, and the rest of the pattern. An unclosed set extends to the end of the pattern.
fn read_set(text: &[u8]) -> (Element, &[u8]) {
    let (is_negated, mut rest) = match text {
        [b'^', rest @ ..] => (true, rest),
        rest => (false, rest),
    };
    let mut set = ByteSet::default();
    let after = loop {
        (set, rest) = match rest {
            [] => break rest,
            [b']', after @ ..] => break after,
            [b'\\', literal, after @ ..] => (set.with(*literal, *literal), after),
            [first, b'-', last, after @ ..] => (set.with(*first.min(last), *first.max(last)), after),
            [literal, after @ ..] => (set.with(*literal, *literal), after),
        };
    };
    (Element::One(if is_negated { set.negated() } else { set }), after)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn fits(pattern: &[u8], text: &[u8]) -> bool {
        Pattern::new(pattern).matches(text)
    }

    /// A simple implementation for comparison.
    fn tried(pattern: &[Element], text: &[u8]) -> bool {
        match pattern {
            [] => text.is_empty(),
            [Element::Star, after @ ..] => (0..=text.len()).any(|from| tried(after, &text[from..])),
            [Element::One(set), after @ ..] => {
                text.first().is_some_and(|byte| set.contains(*byte)) && tried(after, &text[1..])
            }
        }
    }

    #[test]
    fn a_long_pattern_is_short_once_it_is_parsed() {
        let key = "a".repeat(limits::KEY_BYTES_MAX);
        let set = format!("*[{}a]", "b".repeat(100_000));
        for (text, is_matching) in [("*".repeat(100_000), true), (set, true), ("*a".repeat(100_000), false)] {
            let pattern = Pattern::new(text.as_bytes());
            assert!(pattern.elements.len() <= 2 * (key.len() + 1));
            assert_eq!(pattern.matches(key.as_bytes()), is_matching);
        }
        assert!(fits(key.as_bytes(), key.as_bytes()) && !fits(format!("{key}a").as_bytes(), key.as_bytes()));
    }

    proptest! {
        #[test]
        fn matching_agrees_with_a_naive_matcher(pattern in "[ab*?\\[\\]^\\\\-]{0,8}", text in "[ab]{0,8}") {
            prop_assert_eq!(fits(pattern.as_bytes(), text.as_bytes()), tried(&Pattern::new(pattern.as_bytes()).elements, text.as_bytes()));
        }

        #[test]
        fn a_range_has_the_bytes_between_its_ends(one: u8, other: u8) {
            let (first, last) = (one.min(other), one.max(other));
            let set = ByteSet::default().with(first, last);
            prop_assert!((0..=u8::MAX).all(|byte| set.contains(byte) == (first..=last).contains(&byte)));
        }

        #[test]
        fn every_match_begins_with_the_literal_prefix(pattern in "[ab*?\\\\]{0,6}", text in "[ab]{0,8}") {
            let begins = text.as_bytes().starts_with(&literal_prefix(pattern.as_bytes()));
            prop_assert!(begins || !fits(pattern.as_bytes(), text.as_bytes()));
        }
    }

    #[test]
    fn patterns_are_those_of_redis() {
        for (pattern, text, is_fitting) in [
            ("h?llo", "hello", true),
            ("h*llo", "heeeello", true),
            ("h[ae]llo", "hillo", false),
            ("h[^e]llo", "hallo", true),
            ("h[a-b]llo", "hbllo", true),
            ("h[b-a]llo", "hbllo", true),
            ("\\*", "*", true),
            ("\\*", "a", false),
            ("[\\]]", "]", true),
            ("user:*", "user:", true),
            ("", "a", false),
            ("[a", "a", true),
        ] {
            assert_eq!(fits(pattern.as_bytes(), text.as_bytes()), is_fitting, "{pattern} {text}");
        }
        assert!(!fits("a*".repeat(50).as_bytes(), "a".repeat(1000).as_bytes()[..49].as_ref()));
        assert_eq!(literal_prefix(b"user:\\*x*y"), b"user:*x");
    }
}
