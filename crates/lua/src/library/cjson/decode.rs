//! `cjson.decode`: parses JSON into Lua's values, with the errors of Redis' cjson.

use jumpgate_commands::double::{self, begins_with};

use crate::library::NESTING_MAX;
use crate::meter::Buffer;
use crate::reply::until_zero;
use crate::run::JsonSettings;
use crate::vm::{Error, Result, Return, Stack};

pub(super) fn decode(stack: &mut Stack<'_>, settings: &JsonSettings) -> Result<Return> {
    let json = stack.string(1)?;
    if let [0, _, ..] | [_, 0, ..] = json {
        return Err(stack.error("JSON parser does not support UTF-16 or UTF-32"));
    }
    let mut decoder = Decoder { json: until_zero(json), settings, offset: 0, token_offset: 0, depth: 0 };
    let first = decoder.token(stack)?;
    decoder.value(stack, first)?;
    decoder.expect(stack, Token::End, "the end")?;
    Ok(Return::Values(1))
}

/// The value of a string, number, boolean or null is pushed when its token is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Token {
    ObjectBegin,
    ObjectEnd,
    ArrayBegin,
    ArrayEnd,
    Colon,
    Comma,
    String,
    Number,
    Boolean,
    Null,
    End,
    Invalid,
    InvalidNumber,
    InvalidEscape,
    InvalidUnicode,
    UnfinishedString,
}

impl Token {
    /// Its name in cjson's errors.
    const fn name(self) -> &'static str {
        match self {
            Self::ObjectBegin => "T_OBJ_BEGIN",
            Self::ObjectEnd => "T_OBJ_END",
            Self::ArrayBegin => "T_ARR_BEGIN",
            Self::ArrayEnd => "T_ARR_END",
            Self::Colon => "T_COLON",
            Self::Comma => "T_COMMA",
            Self::String => "T_STRING",
            Self::Number => "T_NUMBER",
            Self::Boolean => "T_BOOLEAN",
            Self::Null => "T_NULL",
            Self::End => "T_END",
            Self::Invalid => "invalid token",
            Self::InvalidNumber => "invalid number",
            Self::InvalidEscape => "invalid escape code",
            Self::InvalidUnicode => "invalid unicode escape code",
            Self::UnfinishedString => "unexpected end of string",
        }
    }
}

struct Decoder<'a> {
    json: &'a [u8],
    settings: &'a JsonSettings,
    offset: usize,
    /// Where the last token begins, or where it is invalid.
    token_offset: usize,
    depth: i32,
}

impl Decoder<'_> {
    /// Pushes the value that begins with `token`.
    fn value(&mut self, stack: &mut Stack<'_>, token: Token) -> Result<()> {
        let end = match token {
            Token::String | Token::Number | Token::Boolean | Token::Null => return Ok(()),
            Token::ObjectBegin => Token::ObjectEnd,
            Token::ArrayBegin => Token::ArrayEnd,
            _ => return Err(self.unexpected(stack, token, "value")),
        };
        let (mut count, mut next) = (0, self.descend(stack, end)?);
        while let Some(token) = next {
            count += 1;
            if end == Token::ObjectEnd {
                let first = self.after_key(stack, token)?;
                self.value(stack, first)?;
                stack.set_entry(-3)?;
            } else {
                self.value(stack, token)?;
                stack.set_item(-2, count)?;
            }
            next = self.after_item(stack, end)?;
        }
        self.depth -= 1;
        Ok(())
    }

    /// Pushes the table for an object or array, and returns the first token in it.
    fn descend(&mut self, stack: &mut Stack<'_>, end: Token) -> Result<Option<Token>> {
        self.depth += 1;
        if self.depth > self.settings.decode_max_depth.min(NESTING_MAX) {
            let Self { depth, offset, .. } = self;
            return Err(
                stack.error(format_args!("Found too many nested data structures ({depth}) at character {offset}"))
            );
        }
        stack.push_table(0)?;
        self.token(stack).map(|token| (token != end).then_some(token))
    }

    /// The first token of the value for `key`.
    fn after_key(&mut self, stack: &mut Stack<'_>, key: Token) -> Result<Token> {
        if key != Token::String {
            return Err(self.unexpected(stack, key, "object key string"));
        }
        self.expect(stack, Token::Colon, "colon")?;
        self.token(stack)
    }

    /// The first token of the next item.
    fn after_item(&mut self, stack: &mut Stack<'_>, end: Token) -> Result<Option<Token>> {
        match self.token(stack)? {
            Token::Comma => self.token(stack).map(Some),
            token if token == end => Ok(None),
            token if end == Token::ObjectEnd => Err(self.unexpected(stack, token, "comma or object end")),
            token => Err(self.unexpected(stack, token, "comma or array end")),
        }
    }

    fn expect(&mut self, stack: &mut Stack<'_>, expected: Token, name: &str) -> Result<()> {
        let token = self.token(stack)?;
        if token == expected { Ok(()) } else { Err(self.unexpected(stack, token, name)) }
    }

    fn unexpected(&self, stack: &mut Stack<'_>, token: Token, expected: &str) -> Error {
        let (found, place) = (token.name(), self.token_offset + 1);
        stack.error(format_args!("Expected {expected} but found {found} at character {place}"))
    }

    fn token(&mut self, stack: &mut Stack<'_>) -> Result<Token> {
        let spaces = self.json[self.offset..].iter().take_while(|byte| matches!(byte, b' ' | b'\t' | b'\n' | b'\r'));
        self.offset += spaces.count();
        stack.meter().spend(1 + self.offset - self.token_offset)?;
        self.token_offset = self.offset;
        let (token, length) = match &self.json[self.offset..] {
            [] => (Token::End, 0),
            [b'{', ..] => (Token::ObjectBegin, 1),
            [b'}', ..] => (Token::ObjectEnd, 1),
            [b'[', ..] => (Token::ArrayBegin, 1),
            [b']', ..] => (Token::ArrayEnd, 1),
            [b':', ..] => (Token::Colon, 1),
            [b',', ..] => (Token::Comma, 1),
            [b'"', ..] => return self.string(stack),
            rest if rest.starts_with(b"true") => stack.push_boolean(true).map(|()| (Token::Boolean, 4))?,
            rest if rest.starts_with(b"false") => stack.push_boolean(false).map(|()| (Token::Boolean, 5))?,
            rest if rest.starts_with(b"null") => stack.push_null().map(|()| (Token::Null, 4))?,
            rest => self.number(stack, rest)?,
        };
        self.offset += length;
        Ok(token)
    }

    fn number(&self, stack: &mut Stack<'_>, text: &[u8]) -> Result<(Token, usize)> {
        let unsigned = text.strip_prefix(b"-").unwrap_or(text);
        let is_only_of_c = text[0] == b'+'
            || matches!(unsigned, [b'0', b'x' | b'X' | b'0'..=b'9', ..])
            || begins_with(unsigned, "inf")
            || begins_with(unsigned, "nan");
        let is_lenient = self.settings.decode_invalid_numbers != 0;
        if !(matches!(text[0], b'-' | b'0'..=b'9') || is_only_of_c && is_lenient) {
            return Ok((Token::Invalid, 0));
        }
        match double::parse_start(text).filter(|_| is_lenient || !is_only_of_c) {
            Some((number, length)) => stack.push_number(number).map(|()| (Token::Number, length)),
            None => Ok((Token::InvalidNumber, 0)),
        }
    }

    fn string(&mut self, stack: &mut Stack<'_>) -> Result<Token> {
        let mut text = Buffer::new(stack.meter());
        self.offset += 1;
        let invalid = loop {
            let rest = &self.json[self.offset..];
            let (plain, rest) = rest.split_at(memchr::memchr2(b'"', b'\\', rest).unwrap_or(rest.len()));
            self.offset += plain.len();
            if rest.starts_with(b"\"") && text.bytes().is_empty() {
                self.offset += 1;
                return stack.push_string(plain).map(|()| Token::String);
            }
            text.add(plain)?;
            let (character, length) = match rest {
                [] => break Token::UnfinishedString,
                [b'"', ..] => {
                    self.offset += 1;
                    return stack.push_string(text.bytes()).map(|()| Token::String);
                }
                [_, byte @ (b'"' | b'\\' | b'/'), ..] => (char::from(*byte), 2),
                [_, b'b', ..] => ('\u{8}', 2),
                [_, b'f', ..] => ('\u{c}', 2),
                [_, b'n', ..] => ('\n', 2),
                [_, b'r', ..] => ('\r', 2),
                [_, b't', ..] => ('\t', 2),
                [_, b'u', ..] => match unicode_escape(rest) {
                    Some(character) => (character, 6 * character.len_utf16()),
                    None => break Token::InvalidUnicode,
                },
                _ => break Token::InvalidEscape,
            };
            text.add(character.encode_utf8(&mut [0; 4]).as_bytes())?;
            self.offset += length;
        };
        self.token_offset = self.offset;
        Ok(invalid)
    }
}

/// The character of the `\uXXXX` at the start, or of two that are a surrogate pair.
fn unicode_escape(text: &[u8]) -> Option<char> {
    let units = text.chunks_exact(6).map_while(|escape| {
        let digits = escape.strip_prefix(b"\\u")?;
        digits.iter().try_fold(0, |unit: u16, digit| Some(unit << 4 | char::from(*digit).to_digit(16)? as u16))
    });
    char::decode_utf16(units).next()?.ok()
}
