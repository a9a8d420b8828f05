//! Names as text. Users choose them, so they must control neither an operator's terminal nor a shell.
//!
//! A name becomes a string with [`from_bytes`], which loses nothing. It is stored and sent in that
//! form, and escaped only where it is shown: by [`printable`], [`printable_json`] or [`quoted`].

use std::char::REPLACEMENT_CHARACTER;
use std::path::Path;

/// Converts a name. A byte that is not UTF-8 becomes U+FFFD and two hexadecimal digits.
pub fn from_bytes(bytes: &[u8]) -> String {
    let marked = |byte: &u8| format!("{REPLACEMENT_CHARACTER}{byte:02x}");
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        let valid = chunk.valid();
        for (at, letter) in valid.char_indices() {
            match marked_byte(&valid[at..]) {
                // The name itself looks like a marked byte.
                Some(_) => text.extend(letter.to_string().as_bytes().iter().map(marked)),
                None => text.push(letter),
            }
        }
        text.extend(chunk.invalid().iter().map(marked));
    }
    text
}

/// [`from_bytes`] for paths.
pub trait PathText {
    /// Returns the path as text. Unlike [`Path::display`], it keeps bytes that are not UTF-8.
    fn text(&self) -> String;
}

impl<P: AsRef<Path> + ?Sized> PathText for P {
    fn text(&self) -> String {
        from_bytes(self.as_ref().as_os_str().as_encoded_bytes())
    }
}

/// Returns the marked byte with which a text begins, and the rest.
fn marked_byte(text: &str) -> Option<(u8, &str)> {
    let (digits, rest) = text.strip_prefix(REPLACEMENT_CHARACTER)?.split_at_checked(2)?;
    let is_marked =
        matches!(digits.as_bytes(), [b'8' | b'9' | b'a'..=b'f', b'0'..=b'9' | b'a'..=b'f']);
    is_marked.then_some((u8::from_str_radix(digits, 16).ok()?, rest))
}

/// Returns whether a character controls a terminal, ends a line, reorders text or is invisible.
/// The joiners U+200C and U+200D are a part of ordinary words, and stay.
fn needs_escape(letter: char) -> bool {
    letter.is_control()
        || matches!(letter, '\u{61c}' | '\u{200b}' | '\u{200e}' | '\u{200f}' | '\u{feff}')
        || matches!(letter, '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}' | '\u{fff9}'..='\u{fffb}')
}

/// Passes each character to `write`, and each marked byte as `Err`.
fn rewrite(mut text: &str, write: impl Fn(&mut String, Result<char, u8>)) -> String {
    let mut out = String::with_capacity(text.len());
    while let Some(letter) = text.chars().next() {
        let (piece, rest) = match marked_byte(text) {
            Some((byte, rest)) => (Err(byte), rest),
            None => (Ok(letter), &text[letter.len_utf8()..]),
        };
        write(&mut out, piece);
        text = rest;
    }
    out
}

/// Escapes a text for people, as one line: `\n`, `\x1b`, `\u{202e}`, `\xff`.
///
/// Backslashes stay, so a message can contain [`quoted`] words, or be escaped again.
pub fn printable(text: &str) -> String {
    rewrite(text, |out, piece| match piece {
        Ok(letter) if !needs_escape(letter) => out.push(letter),
        Ok(letter) if letter.is_ascii() => {
            out.extend((letter as u8).escape_ascii().map(char::from))
        }
        Ok(letter) => out.extend(letter.escape_unicode()),
        Err(byte) => out.extend(byte.escape_ascii().map(char::from)),
    })
}

/// Escapes the characters that JSON allows, but a terminal obeys. The values stay the same.
pub fn printable_json(json: &str) -> String {
    let mut out = String::with_capacity(json.len());
    for letter in json.chars() {
        match letter > ' ' && needs_escape(letter) {
            true => out += &format!("\\u{:04x}", u32::from(letter)),
            false => out.push(letter),
        }
    }
    out
}

/// Quotes a path as one printable word of a command. Escapes need a shell with `$'…'`.
pub fn quoted(path: &str) -> String {
    if path.starts_with('-') {
        return quoted(&format!("./{path}"));
    }
    if !path.is_empty() && path.chars().all(|c| c.is_ascii_alphanumeric() || "/._-".contains(c)) {
        return path.to_owned();
    }
    if printable(path) == path {
        return format!("'{}'", path.replace('\'', r"'\''"));
    }
    // Octal, because shells disagree on where a hexadecimal escape ends.
    let octal = |byte: u8| format!("\\{byte:03o}");
    let escaped = rewrite(path, |out, piece| match piece {
        Ok('\n') => out.push_str(r"\n"),
        Ok(letter) if !needs_escape(letter) && !r"\'!".contains(letter) => out.push(letter),
        Ok(letter) => out.extend(letter.to_string().bytes().map(octal)),
        Err(byte) => out.push_str(&octal(byte)),
    });
    format!("$'{escaped}'")
}

/// Inserts a short text before the extension of a file's name. Shortens a name that would become too long.
pub fn with_infix(name: &[u8], infix: &str) -> Vec<u8> {
    const EXTENSION_BYTES_MAX: usize = 16;
    let dot = name.iter().rposition(|byte| *byte == b'.');
    let dot = dot.filter(|at| *at > 0 && name.len() - at <= EXTENSION_BYTES_MAX);
    let (stem, extension) = name.split_at(dot.unwrap_or(name.len()));
    let room = crate::limits::NAME_BYTES_MAX - infix.len() - extension.len();
    let end =
        str::from_utf8(stem).map_or(room.min(stem.len()), |stem| stem.floor_char_boundary(room));
    [&stem[..end], infix.as_bytes(), extension].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_a_terminal_would_obey_or_hide_is_escaped() {
        for plain in ["/a b/é/日本", r"it's a\b", "می\u{200c}رود", "\u{fffd}x"] {
            assert_eq!(printable(&from_bytes(plain.as_bytes())), plain);
        }
        let name = from_bytes(b"a\n\t\x1b[31m\x7f\xc2\x9b\xe2\x80\xae\xff\xe2\x80");
        assert_eq!(printable(&name), r"a\n\t\x1b[31m\x7f\u{9b}\u{202e}\xff\xe2\x80");
        assert_eq!(printable_json("[\n\"é\u{9b}\u{202e}\"]"), "[\n\"é\\u009b\\u202e\"]");
    }

    #[test]
    fn a_shell_reads_each_quoted_name_back() {
        let mut names = Vec::from_iter((1..=255).map(|byte| vec![b'/', byte, b'7']));
        let odd = ["", "~", "$(x) `y` *", "\u{fffd}ff", "\u{fffd}", "\u{202e}'!\\n\n", "é"];
        names.extend(odd.map(Vec::from));
        names.push((1..=255).collect());
        let words = Vec::from_iter(names.iter().map(|name| quoted(&from_bytes(name)))).join(" ");
        assert_eq!(printable(&words), words);
        let script = format!(r"printf '%s\0' {words}");
        let read = std::process::Command::new("bash").args(["-c", &script]).output().unwrap();
        assert_eq!(read.stdout, [names.join(&0), vec![0]].concat());
        assert_eq!(quoted("-rf"), "./-rf");
    }
}
