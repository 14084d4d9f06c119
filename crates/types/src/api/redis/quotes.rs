//! Quotes and escapes as Redis reads them: in inline commands, in redis.conf, and in the manifest of an append-only file.

/// Appends the first word of `line` to `word`, without quotes. Returns the rest, or `None` if a quote isn't
/// closed, or something follows it directly.
#[must_use]
pub fn unquote<'a>(line: &'a [u8], word: &mut Vec<u8>) -> Option<&'a [u8]> {
    // Most words have no quotes, and are copied in one piece.
    let plain = line.iter().position(|byte| matches!(byte, 0..=b' ' | b'"' | b'\''));
    let (plain, mut rest) = line.split_at(plain.unwrap_or(line.len()));
    word.extend_from_slice(plain);
    let mut quote = None;
    loop {
        rest = match (quote, rest) {
            (None, []) => return Some(rest),
            (None, [byte, ..]) if byte.is_ascii_whitespace() => return Some(rest),
            (None, [open @ (b'"' | b'\''), after @ ..]) => {
                quote = Some(*open);
                after
            }
            (Some(_), []) => return None,
            (Some(open), [close, after @ ..]) if open == *close => {
                return after.first().is_none_or(u8::is_ascii_whitespace).then_some(after);
            }
            (Some(b'"'), [b'\\', b'x', high, low, after @ ..])
                if high.is_ascii_hexdigit() && low.is_ascii_hexdigit() =>
            {
                let digit = |byte: u8| (byte as char).to_digit(16).unwrap_or(0) as u8;
                word.push(digit(*high) << 4 | digit(*low));
                after
            }
            (Some(b'"'), [b'\\', byte, after @ ..]) => {
                word.push(match byte {
                    b'n' => b'\n',
                    b'r' => b'\r',
                    b't' => b'\t',
                    b'b' => 8,
                    b'a' => 7,
                    other => *other,
                });
                after
            }
            (Some(b'\''), [b'\\', b'\'', after @ ..]) => {
                word.push(b'\'');
                after
            }
            (_, [byte, after @ ..]) => {
                word.push(*byte);
                after
            }
        };
    }
}

/// The words of `line` without their quotes. `None` if [`unquote`] refuses one.
#[must_use]
pub fn unquoted_words(line: &[u8]) -> Option<Vec<Vec<u8>>> {
    let (mut words, mut rest) = (Vec::new(), line.trim_ascii_start());
    while !rest.is_empty() {
        let mut word = Vec::new();
        rest = unquote(rest, &mut word)?.trim_ascii_start();
        words.push(word);
    }
    Some(words)
}
