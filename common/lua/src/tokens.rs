//! Splits a script's source into tokens. A token is a part of that source, so a string still has its quotes.

/// Each token with its line, without the comments. It takes linear time, also for a source that does not compile.
pub(crate) fn split(mut code: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut next_line = 1;
    let all = std::iter::from_fn(move || {
        let (token, rest) = code.split_at(token_bytes(code)?);
        let line = next_line;
        next_line += token.matches('\n').count();
        code = rest;
        Some((line, token))
    });
    all.filter(|(_, token)| !token.starts_with("--") && !token.starts_with(char::is_whitespace))
}

/// Whether the token is an identifier or a keyword.
pub(crate) fn is_name(token: &str) -> bool {
    token.starts_with(|first: char| first.is_ascii_alphabetic() || first == '_')
}

pub(crate) fn is_string(token: &str) -> bool {
    token.starts_with(['"', '\'', '`']) || (token.starts_with('[') && token.len() > 1)
}

/// The text of a string that has no escapes.
pub(crate) fn literal(token: &str) -> Option<&str> {
    let within = |(open, close): (&str, &str)| token.strip_prefix(open)?.strip_suffix(close);
    [("\"", "\""), ("'", "'"), ("[[", "]]")].into_iter().find_map(within).filter(|text| !text.contains('\\'))
}

/// The size of the first token, comment or space.
fn token_bytes(code: &str) -> Option<usize> {
    let is_word = |char: char| char.is_ascii_alphanumeric() || char == '_';
    let bytes = match code.chars().next()? {
        '-' if code.starts_with("--") => {
            long_bracket_bytes(&code[2..]).map(|bytes| bytes + 2).or_else(|| code.find('\n'))
        }
        '[' => long_bracket_bytes(code).or(Some(1)),
        quote @ ('"' | '\'' | '`') => {
            let mut is_escaped = false;
            let end = code[1..].find(|char| {
                let is_end = char == quote && !is_escaped;
                is_escaped = char == '\\' && !is_escaped;
                is_end
            });
            end.map(|end| end + 2)
        }
        '.' | '=' if code.starts_with("..") || code.starts_with("==") => Some(2),
        first if is_word(first) => code.find(|char| !is_word(char)),
        first => Some(first.len_utf8()),
    };
    Some(bytes.unwrap_or(code.len()))
}

/// The size of `[[…]]` or `[==[…]==]`, if the code begins so.
fn long_bracket_bytes(code: &str) -> Option<usize> {
    let level = code.strip_prefix('[')?.find(|char| char != '=')?;
    let close = code[1 + level..].starts_with('[').then(|| format!("]{}]", "=".repeat(level)))?;
    Some(code.find(&close).map_or(code.len(), |start| start + close.len()))
}
