//! Texts with the variables of nginx, such as `$host` and `$1`.

/// The variables besides the groups of a pattern.
const VARIABLES: [&str; 11] = [
    "args",
    "best_http_host",
    "escaped_request_uri",
    "host",
    "http_host",
    "is_args",
    "pass_access_scheme",
    "request_method",
    "request_uri",
    "scheme",
    "uri",
];

const BYTES_MAX: usize = 2048;
/// Each variable can be as long as the head of a request.
const VARIABLES_MAX: usize = 16;
/// The longest URL of a request fits with all of its bytes escaped.
const EXPANDED_BYTES_MAX: usize = 200 << 10;

/// Checks that a template is fit for a URL, and has only known variables.
pub fn checked(template: &str) -> Result<String, String> {
    if template.len() > BYTES_MAX || template.matches('$').count() > VARIABLES_MAX {
        return Err(format!(
            "use at most {BYTES_MAX} bytes and {VARIABLES_MAX} variables"
        ));
    }

    if !template.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err("write spaces and characters outside ASCII as %XX".to_owned());
    }

    let mut names = template.split('$').skip(1).map(|piece| variable(piece).0);

    match names.find(|name| !VARIABLES.contains(name) && name.parse::<u8>().is_err()) {
        Some(name) => Err(format!(
            "the variable ${name} is unknown; there are $1 to $9, ${}",
            VARIABLES.join(", $")
        )),
        None => Ok(template.to_owned()),
    }
}

/// Replaces the variables. `append` gets the name of each, and the text so far. Returns `None` if the text becomes too long.
pub fn expand(template: &str, mut append: impl FnMut(&str, &mut String)) -> Option<String> {
    let mut pieces = template.split('$');
    let mut text = pieces.next().unwrap_or_default().to_owned();

    for (name, rest) in pieces.map(variable) {
        append(name, &mut text);
        text.push_str(rest);

        if text.len() > EXPANDED_BYTES_MAX {
            return None;
        }
    }

    Some(text)
}

/// The highest number of a group that a template uses.
pub fn last_group(template: &str) -> Option<usize> {
    template
        .split('$')
        .skip(1)
        .filter_map(|piece| variable(piece).0.parse::<u8>().ok())
        .max()
        .map(usize::from)
}

/// Splits what follows a `$` into the name and the rest.
fn variable(piece: &str) -> (&str, &str) {
    if let Some(braced) = piece.strip_prefix('{').and_then(|rest| rest.split_once('}')) {
        return braced;
    }

    match piece.starts_with(|first: char| first.is_ascii_digit()) {
        true => piece.split_at(1),
        false => piece.split_at(
            piece
                .bytes()
                .take_while(|byte| byte.is_ascii_alphanumeric() || *byte == b'_')
                .count(),
        ),
    }
}
