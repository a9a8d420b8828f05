//! Translates a line of `.gitignore` for the crate `glob`, which lacks braces, backslashes and named classes.

use std::iter::Peekable;
use std::str::Chars;

use glob::Pattern;

/// Number of patterns that the braces of one line may stand for.
const GLOBS_MAX: usize = 1024;
const CLASSES: [(&str, &str); 8] = [
    ("alnum", "0-9a-zA-Z"),
    ("alpha", "a-zA-Z"),
    ("blank", " \t"),
    ("digit", "0-9"),
    ("lower", "a-z"),
    ("space", " \t-\r"),
    ("upper", "A-Z"),
    ("xdigit", "0-9a-fA-F"),
];

enum Token {
    /// In the syntax of `glob`.
    Text(String),
    /// A brace or a comma.
    Sign(char),
}

/// Removes the blanks around a line, except for one behind a backslash.
pub(super) fn trim(line: &str) -> &str {
    let (line, bare) = (line.trim_start(), line.trim());
    let is_escaped = (bare.len() - bare.trim_end_matches('\\').len()) % 2 == 1;
    if is_escaped && line[bare.len()..].starts_with(' ') { &line[..=bare.len()] } else { bare }
}

/// Returns the patterns that a line stands for.
pub(super) fn globs(line: &str) -> Result<Vec<String>, &'static str> {
    let (mut letters, mut tokens) = (line.chars().peekable(), Vec::new());
    while let Some(letter) = letters.next() {
        tokens.push(match letter {
            '{' | ',' | '}' => Token::Sign(letter),
            '\\' => Token::Text(Pattern::escape(&letters.next().unwrap_or(letter).to_string())),
            '[' => Token::Text(class(&mut letters)?),
            _ => Token::Text(letter.to_string()),
        });
    }
    Ok(expand(&tokens)?.iter().map(|glob| with_plain_stars(glob)).collect())
}

/// Reads a set of letters, after its `[`.
fn class(letters: &mut Peekable<Chars<'_>>) -> Result<String, &'static str> {
    let negation = letters.next_if(|first| matches!(first, '!' | '^')).map_or("", |_| "!");
    // For `glob`, these two are letters only at the beginning and at the end.
    let (mut first, mut set, mut last) = ("", String::new(), "");
    loop {
        match letters.next().ok_or("a '[' has no ']'")? {
            ']' if (first, &*set, last) != ("", "", "") => break,
            ']' => first = "]",
            '[' if letters.next_if_eq(&':').is_some() => {
                let name = String::from_iter(letters.by_ref().take_while(|letter| *letter != ']'));
                let known = CLASSES.iter().find(|(known, _)| name.strip_suffix(':') == Some(known));
                set += known.ok_or("it names an unknown class")?.1;
            }
            '\\' => match letters.next().ok_or("a '[' has no ']'")? {
                ']' => first = "]",
                '-' => last = "-",
                letter => set.push(letter),
            },
            letter => set.push(letter),
        }
    }
    // No path has a NUL, and it keeps a `!` from negating the set.
    let guard = if first.is_empty() && set.starts_with('!') { "\0" } else { "" };
    Ok(format!("[{negation}{first}{guard}{set}{last}]"))
}

/// Returns the places of the signs of the first pair of braces that has a comma.
fn first_choice(tokens: &[Token]) -> Option<Vec<usize>> {
    let mut opening = (0..tokens.len()).filter(|at| matches!(tokens[*at], Token::Sign('{')));
    opening.find_map(|start| {
        let (mut depth, mut signs) = (0, vec![start]);
        for (at, token) in tokens.iter().enumerate().skip(start + 1) {
            match token {
                Token::Sign('{') => depth += 1,
                Token::Sign(',') if depth == 0 => signs.push(at),
                Token::Sign('}') if depth > 0 => depth -= 1,
                Token::Sign('}') => return (signs.len() > 1).then(|| [signs, vec![at]].concat()),
                _ => {}
            }
        }
        None
    })
}

fn expand(tokens: &[Token]) -> Result<Vec<String>, &'static str> {
    let text = |tokens: &[Token]| {
        String::from_iter(tokens.iter().map(|token| match token {
            Token::Text(text) => text.clone(),
            Token::Sign(sign) => sign.to_string(),
        }))
    };
    let Some(signs) = first_choice(tokens) else { return Ok(vec![text(tokens)]) };
    let (start, ends) = (text(&tokens[..signs[0]]), expand(&tokens[signs[signs.len() - 1] + 1..])?);
    let mut all = Vec::new();
    for choice in signs.windows(2) {
        for middle in expand(&tokens[choice[0] + 1..choice[1]])? {
            all.extend(ends.iter().map(|end| format!("{start}{middle}{end}")));
            (all.len() <= GLOBS_MAX).then_some(()).ok_or("its braces stand for too many")?;
        }
    }
    Ok(all)
}

/// Several stars are special only as a whole name. `glob` refuses them elsewhere.
fn with_plain_stars(glob: &str) -> String {
    let name = |name: &str| {
        let mut letters = Vec::from_iter(name.chars());
        letters.dedup_by(|one, other| (*one, *other) == ('*', '*') && name != "**");
        String::from_iter(letters)
    };
    Vec::from_iter(glob.split('/').map(name)).join("/")
}
