//! Matches Lua 5.1's string patterns. Unlike Lua's own matcher, this one counts its steps and doesn't recurse.
//!
//! A pattern is a row of items without alternatives. Only a repetition can match in several ways, so each leaves a
//! [`Choice`] to which the search returns after a mismatch. As in Lua, a malformed part is an error only when it is reached.

use std::ops::Range;

use crate::meter::{Meter, Stopped};

const CAPTURES_MAX: usize = 32;
/// The most repetitions in one match.
const CHOICES_MAX: usize = 1000;

/// Why a search has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PatternError {
    /// With Lua's message.
    Invalid(&'static str),
    Stopped,
}

impl From<Stopped> for PatternError {
    fn from(_: Stopped) -> Self {
        Self::Stopped
    }
}

type Result<T> = std::result::Result<T, PatternError>;

/// What a pair of parentheses has captured.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Capture {
    Text(Range<usize>),
    /// The offset at `()`.
    Position(usize),
}

/// How far a match has come.
#[derive(Clone, Copy, Debug)]
struct Cursor {
    text: usize,
    pattern: usize,
    /// A bit for each capture that hasn't ended.
    open: u32,
}

/// A repetition that could match in another way.
#[derive(Clone, Copy, Debug)]
struct Choice {
    /// Just after the repetition, as it was last tried.
    after: Cursor,
    captures: usize,
    retry: Retry,
}

#[derive(Clone, Copy, Debug)]
enum Retry {
    /// Gives back a byte, down to this offset in the text.
    Shorter { least: usize },
    /// Takes another byte of the class at this offset in the pattern.
    Longer { class: usize },
}

/// Matches one pattern against one text.
#[derive(Debug)]
pub(crate) struct Matcher<'a> {
    text: &'a [u8],
    pattern: &'a [u8],
    meter: &'a Meter,
    captures: Vec<Capture>,
    choices: Vec<Choice>,
    /// The open captures of the last match, one bit each.
    open: u32,
}

impl<'a> Matcher<'a> {
    /// A `^` at the start of `pattern` is an ordinary character here.
    pub(crate) const fn new(text: &'a [u8], pattern: &'a [u8], meter: &'a Meter) -> Self {
        Self { text, pattern, meter, captures: Vec::new(), choices: Vec::new(), open: 0 }
    }

    pub(crate) const fn text(&self) -> &'a [u8] {
        self.text
    }

    /// The first match that begins at one of `starts`.
    pub(crate) fn find(&mut self, starts: Range<usize>) -> Result<Option<Range<usize>>> {
        for start in starts {
            if let Some(end) = self.match_at(start)? {
                return Ok(Some(start..end));
            }
        }
        Ok(None)
    }

    /// The number of captures in the last match.
    pub(crate) const fn captures(&self) -> usize {
        self.captures.len()
    }

    /// A capture of the last match, counted from 0. Without any, the `whole` match is the first.
    pub(crate) fn capture(&self, number: usize, whole: &Range<usize>) -> Result<Capture> {
        match self.captures.get(number) {
            Some(_) if self.open & (1 << number) != 0 => Err(PatternError::Invalid("unfinished capture")),
            Some(capture) => Ok(capture.clone()),
            None if number == 0 => Ok(Capture::Text(whole.clone())),
            None => Err(PatternError::Invalid("invalid capture index")),
        }
    }

    fn match_at(&mut self, start: usize) -> Result<Option<usize>> {
        self.captures.clear();
        self.choices.clear();
        let mut at = Cursor { text: start, pattern: 0, open: 0 };
        while at.pattern < self.pattern.len() {
            self.meter.spend(1)?;
            if !self.advance(&mut at)? {
                let Some(earlier) = self.backtrack()? else { return Ok(None) };
                at = earlier;
            }
        }
        self.open = at.open;
        Ok(Some(at.text))
    }

    /// Matches the next item. If it doesn't match, `at` is useless.
    fn advance(&mut self, at: &mut Cursor) -> Result<bool> {
        let (pattern_bytes, text_bytes) = match self.pattern[at.pattern..] {
            [b'(', ..] if self.captures.len() == CAPTURES_MAX => {
                return Err(PatternError::Invalid("too many captures"));
            }
            [b'(', b')', ..] => {
                self.captures.push(Capture::Position(at.text));
                (2, Some(0))
            }
            [b'(', ..] => {
                at.open |= 1 << self.captures.len();
                self.captures.push(Capture::Text(at.text..at.text));
                (1, Some(0))
            }
            [b')', ..] => {
                let innermost = at.open.checked_ilog2().ok_or(PatternError::Invalid("invalid pattern capture"))?;
                at.open ^= 1 << innermost;
                if let Capture::Text(range) = &mut self.captures[innermost as usize] {
                    range.end = at.text;
                }
                (1, Some(0))
            }
            [b'$'] => (1, (at.text == self.text.len()).then_some(0)),
            [b'%', b'b', open, close, ..] => (4, self.balanced(at.text, open, close)?),
            [b'%', b'b', ..] => return Err(PatternError::Invalid("unbalanced pattern")),
            [b'%', b'f', b'[', ..] => {
                let set = self.class_at(at.pattern + 2)?;
                let has = |offset: usize| is_in_class(set, self.text.get(offset).copied().unwrap_or(0));
                (2 + set.len(), (!has(at.text.wrapping_sub(1)) && has(at.text)).then_some(0))
            }
            [b'%', b'f', ..] => return Err(PatternError::Invalid("missing '[' after '%f' in pattern")),
            [b'%', digit @ b'0'..=b'9', ..] => (2, self.repeated_capture(at, digit)?),
            _ => return self.advance_class(at),
        };
        at.pattern += pattern_bytes;
        at.text += text_bytes.unwrap_or(0);
        Ok(text_bytes.is_some())
    }

    /// Matches a class of bytes, which may be repeated.
    fn advance_class(&mut self, at: &mut Cursor) -> Result<bool> {
        let (start, class) = (*at, self.class_at(at.pattern)?);
        at.pattern += class.len();
        let (least, most) = match self.pattern.get(at.pattern) {
            Some(b'?') => (0, 1),
            Some(b'*') => (0, usize::MAX),
            Some(b'+') => (1, usize::MAX),
            Some(b'-') => (0, 0),
            _ => {
                at.text += 1;
                return self.accepts(class, start.text);
            }
        };
        at.pattern += 1;
        while at.text - start.text < most && self.accepts(class, at.text)? {
            at.text += 1;
        }
        let least = start.text + least;
        if most == 0 || at.text > least {
            if self.choices.len() == CHOICES_MAX {
                return Err(PatternError::Invalid("pattern too complex"));
            }
            let retry = if most == 0 { Retry::Longer { class: start.pattern } } else { Retry::Shorter { least } };
            self.choices.push(Choice { after: *at, captures: self.captures.len(), retry });
        }
        Ok(at.text >= least)
    }

    /// Goes back to the last repetition that has another way.
    fn backtrack(&mut self) -> Result<Option<Cursor>> {
        while let Some(mut choice) = self.choices.pop() {
            let Cursor { text, pattern, .. } = choice.after;
            choice.after.text = match choice.retry {
                Retry::Shorter { least } if text > least => text - 1,
                Retry::Longer { class } if self.accepts(&self.pattern[class..pattern - 1], text)? => text + 1,
                _ => continue,
            };
            self.captures.truncate(choice.captures);
            self.choices.push(choice);
            return Ok(Some(choice.after));
        }
        Ok(None)
    }

    fn accepts(&self, class: &[u8], offset: usize) -> Result<bool> {
        self.meter.spend(class.len())?;
        Ok(self.text.get(offset).is_some_and(|byte| is_in_class(class, *byte)))
    }

    /// The class that begins at `offset`: a byte, an escape, or a set in brackets.
    fn class_at(&self, offset: usize) -> Result<&'a [u8]> {
        let rest = &self.pattern[offset..];
        let length = match rest {
            [b'%'] => return Err(PatternError::Invalid("malformed pattern (ends with '%')")),
            [b'%', ..] => 2,
            [b'[', ..] => {
                // The first member may be a `]`.
                let mut end = if rest.get(1) == Some(&b'^') { 2 } else { 1 };
                loop {
                    let member = rest.get(end).ok_or(PatternError::Invalid("malformed pattern (missing ']')"))?;
                    end += if *member == b'%' { 2 } else { 1 };
                    if rest.get(end) == Some(&b']') {
                        self.meter.spend(end)?;
                        break end + 1;
                    }
                }
            }
            _ => 1,
        };
        Ok(&rest[..length])
    }

    /// The length of the text from `open` at `start` to its `close`.
    fn balanced(&self, start: usize, open: u8, close: u8) -> Result<Option<usize>> {
        if self.text.get(start) != Some(&open) {
            return Ok(None);
        }
        let mut depth = 1_usize;
        for (offset, byte) in self.text[start..].iter().enumerate().skip(1) {
            self.meter.spend(1)?;
            depth = if *byte == close { depth - 1 } else { depth + usize::from(*byte == open) };
            if depth == 0 {
                return Ok(Some(offset + 1));
            }
        }
        Ok(None)
    }

    /// The length of the capture with this digit, if the text repeats it.
    fn repeated_capture(&self, at: &Cursor, digit: u8) -> Result<Option<usize>> {
        let number = usize::from(digit.wrapping_sub(b'1'));
        let capture = self.captures.get(number).filter(|_| at.open & (1 << number) == 0);
        match capture.ok_or(PatternError::Invalid("invalid capture index"))? {
            Capture::Text(range) => {
                self.meter.spend_bytes(range.len())?;
                Ok(self.text[at.text..].starts_with(&self.text[range.clone()]).then_some(range.len()))
            }
            Capture::Position(_) => Ok(None),
        }
    }
}

fn is_in_class(class: &[u8], byte: u8) -> bool {
    match class {
        [b'.'] => true,
        [b'%', letter] => is_in_escape(*letter, byte),
        [b'[', b'^', members @ .., b']'] => !is_in_set(members, byte),
        [b'[', members @ .., b']'] => is_in_set(members, byte),
        _ => class[0] == byte,
    }
}

fn is_in_set(mut members: &[u8], byte: u8) -> bool {
    loop {
        let (is_member, rest) = match members {
            [] => return false,
            [b'%', letter, rest @ ..] => (is_in_escape(*letter, byte), rest),
            // A range that ends with `%` can leave another one, which Lua applies to the closing bracket.
            [b'%'] => return byte == b']',
            [first, b'-', last, rest @ ..] => ((*first..=*last).contains(&byte), rest),
            [member, rest @ ..] => (*member == byte, rest),
        };
        if is_member {
            return true;
        }
        members = rest;
    }
}

fn is_in_escape(letter: u8, byte: u8) -> bool {
    let is_member = match letter.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => matches!(byte, b' ' | b'\t'..=b'\r'),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return letter == byte,
    };
    is_member == letter.is_ascii_lowercase()
}
