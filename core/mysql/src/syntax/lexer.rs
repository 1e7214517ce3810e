//! Splits SQL into tokens, and removes its comments.
//!
//! The server gets the text that this lexer produces, so it never has to agree about comments (E1). Input that MySQL and
//! MariaDB could split differently is refused.

use smol_str::SmolStr;
use writ_model::OpaqueReason;

/// The maximum number of tokens in one statement.
const TOKENS_MAX: usize = 4_000_000;
/// The maximum depth of parentheses.
const NESTING_MAX: usize = 200;
/// The versions in executable comments that MariaDB skips, because they refer to MySQL 5.7 and later.
const MYSQL_ONLY_VERSIONS: std::ops::RangeInclusive<u32> = 50_700..=99_999;

/// The product and the version of a server.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ServerVersion {
    /// The version as executable comments write it, such as 80402 for 8.4.2.
    pub number: u32,
    /// True for MariaDB.
    pub is_mariadb: bool,
}

impl ServerVersion {
    /// Returns true for MySQL 8.0.23 and MariaDB 10.6, and for later versions.
    #[must_use]
    pub fn is_supported(self) -> bool {
        self.number >= if self.is_mariadb { 100_600 } else { 80_023 }
    }

    /// Parses the result of `VERSION()`, such as `10.11.19-MariaDB`.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let mut parts = text.split(|c: char| !c.is_ascii_digit()).map(str::parse::<u8>);
        let mut part = || parts.next()?.ok().map(u32::from);
        let number = part()? * 10_000 + part()? * 100 + part()?;
        Some(Self { number, is_mariadb: text.contains("MariaDB") })
    }
}

/// The kind of a token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TokenKind {
    /// An unquoted word, which is a keyword or an identifier.
    Word,
    /// An identifier that cannot be a keyword, because it is quoted or touches a dot.
    Name,
    /// A string literal.
    String,
    /// A numeric literal.
    Number,
    /// `@name`.
    UserVariable,
    /// The `@@` before the name of a system variable.
    SystemVariable,
    /// One byte of punctuation. An operator such as `<=` is several tokens.
    Symbol(u8),
    /// Any position after the last token.
    End,
}

/// One token of a statement.
#[derive(Debug, Clone, Copy)]
pub struct Token {
    /// The kind of the token.
    pub kind: TokenKind,
    /// The offset of its first byte in [`Tokens::sql`].
    pub start: u32,
    /// The offset after its last byte.
    pub end: u32,
    /// For an identifier, its index in `Tokens::names`. For `(`, the position of its `)`.
    pub(super) link: u32,
}

/// The tokens of one statement. Semicolons at its end are not listed.
#[derive(Debug, Default)]
pub struct Tokens {
    /// The SQL without comments.
    pub sql: Vec<u8>,
    /// The tokens in order.
    pub list: Vec<Token>,
    /// The identifiers in lowercase, without quotes.
    pub(super) names: Vec<SmolStr>,
}

/// Reads one statement in which a double quote starts a string.
pub fn tokenize(
    text: &[u8],
    version: ServerVersion,
    is_latin1: bool,
) -> Result<Tokens, OpaqueReason> {
    Lexer::new(text, version, is_latin1).read_all()
}

pub(crate) fn syntax_error(what: &str) -> OpaqueReason {
    OpaqueReason::Syntax(format!("syntax error: {what}"))
}

fn is_word_byte(byte: &u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'$' | 0x80..)
}

fn count_leading(bytes: &[u8], test: impl Fn(&u8) -> bool) -> usize {
    bytes.iter().take_while(|byte| test(byte)).count()
}

/// Parses the version at the start of an executable comment, which has five or six digits. Returns
/// the version and the number of its digits, which are both 0 if there is none.
fn parse_comment_version(bytes: &[u8]) -> (u32, usize) {
    let digit_count = count_leading(bytes, u8::is_ascii_digit);
    let length = if digit_count < 5 { 0 } else { digit_count.min(6) };
    let digits = bytes.iter().take(length);
    (digits.fold(0, |sum, digit| sum * 10 + u32::from(digit - b'0')), length)
}

/// Returns the length of the digits, the fraction and the exponent at the start of `bytes`.
fn decimal_number_length(bytes: &[u8]) -> usize {
    let after = |offset: usize| bytes.get(offset..).unwrap_or_default();
    let digits_at = |offset: usize| count_leading(after(offset), u8::is_ascii_digit);

    let mut end = digits_at(0);
    if after(end).starts_with(b".") {
        end += 1 + digits_at(end + 1);
    }
    let exponent_length = match after(end) {
        [b'e' | b'E', b'0'..=b'9', ..] => 1 + digits_at(end + 1),
        [b'e' | b'E', b'+' | b'-', b'0'..=b'9', ..] => 2 + digits_at(end + 2),
        _ => 0,
    };
    end + exponent_length
}

/// Returns true if all of `word` is a number such as `0x1F` or `0b101`.
fn is_hexadecimal_or_binary(word: &[u8]) -> bool {
    match word {
        [b'0', b'x' | b'b'] => false,
        [b'0', b'x', digits @ ..] => digits.iter().all(u8::is_ascii_hexdigit),
        [b'0', b'b', digits @ ..] => digits.iter().all(|digit| matches!(digit, b'0' | b'1')),
        _ => false,
    }
}

/// Returns the length of the quoted text at the start of `bytes`, with its quotes.
fn quoted_length(bytes: &[u8]) -> Result<usize, OpaqueReason> {
    let quote = bytes.first();
    let mut at = 1;
    loop {
        match bytes.get(at) {
            None => return Err(syntax_error("a quote is not closed")),
            Some(b'\\') if quote != Some(&b'`') => at += 2,
            byte if byte == quote && bytes.get(at + 1) == quote => at += 2,
            byte if byte == quote => return Ok(at + 1),
            Some(_) => at += 1,
        }
    }
}

/// Reads the tokens of a text from its start.
pub(crate) struct Lexer<'t> {
    rest: &'t [u8],
    version: ServerVersion,
    is_latin1: bool,
    /// True if a double quote starts a name.
    has_ansi_quotes: bool,
    pub(crate) tokens: Tokens,
    /// The positions of the open parentheses.
    open: Vec<usize>,
    /// True inside an executable comment whose content counts.
    is_in_comment: bool,
}

impl<'t> Lexer<'t> {
    pub(crate) fn new(text: &'t [u8], version: ServerVersion, is_latin1: bool) -> Self {
        Self {
            rest: text,
            version,
            is_latin1,
            has_ansi_quotes: false,
            tokens: Tokens::default(),
            open: Vec::new(),
            is_in_comment: false,
        }
    }

    /// Applies the SQL mode `ANSI_QUOTES`. The output has backticks in place of double quotes, so it is the same in any mode.
    pub(crate) fn with_ansi_quotes(self, has_ansi_quotes: bool) -> Self {
        Self { has_ansi_quotes, ..self }
    }

    /// Reads the whole text as one statement.
    pub(crate) fn read_all(mut self) -> Result<Tokens, OpaqueReason> {
        if u32::try_from(self.rest.len() * 4).is_err() {
            return Err(OpaqueReason::Limit("its length".into()));
        }

        self.tokens.sql.reserve(self.rest.len());
        while !self.rest.is_empty() {
            self.read_next()?;
        }

        if self.is_in_comment {
            return Err(syntax_error("a comment is not closed"));
        }
        if !self.open.is_empty() {
            return Err(syntax_error("a parenthesis is not closed"));
        }

        while self.tokens.list.pop_if(|it| it.kind == TokenKind::Symbol(b';')).is_some() {}
        Ok(self.tokens)
    }

    /// Reads through the next semicolon outside an executable comment, and returns the text after it. Returns `None` at the
    /// end of the text, and if the text is invalid.
    pub(crate) fn read_through_semicolon(&mut self) -> Option<&'t [u8]> {
        loop {
            let is_semicolon = *self.rest.first()? == b';';
            self.read_next().ok()?;
            if is_semicolon && !self.is_in_comment {
                return self.open.is_empty().then_some(self.rest);
            }
        }
    }

    fn after(&self, count: usize) -> &'t [u8] {
        self.rest.get(count..).unwrap_or_default()
    }

    fn take(&mut self, count: usize) -> &'t [u8] {
        let (taken, rest) = self.rest.split_at_checked(count).unwrap_or((self.rest, &[]));
        self.rest = rest;
        taken
    }

    fn last_kind(&self) -> TokenKind {
        self.tokens.list.last().map_or(TokenKind::End, |it| it.kind)
    }

    /// Reads the next token, comment or byte of whitespace.
    fn read_next(&mut self) -> Result<(), OpaqueReason> {
        let follows_dot = self.last_kind() == TokenKind::Symbol(b'.');
        match self.rest {
            // Whitespace is copied to the output.
            [byte @ (b' ' | b'\t'..=b'\r'), after_byte @ ..] => {
                self.tokens.sql.push(*byte);
                self.rest = after_byte;
            }

            // `#` starts a line comment. So does `--` before a space, a control byte or the end.
            [b'#', ..] | [b'-', b'-'] | [b'-', b'-', ..=b' ' | 0x7f, ..] => {
                let line_length = count_leading(self.rest, |byte| *byte != b'\n');
                self.skip_comment(line_length);
            }
            [b'/', b'*', ..] => self.read_block_comment()?,
            // This ends an executable comment, whose content was read as SQL.
            [b'*', b'/', ..] if self.is_in_comment => {
                self.is_in_comment = false;
                self.skip_comment(b"*/".len());
            }

            [b'"', ..] if self.has_ansi_quotes => self.read_ansi_name()?,
            [b'\'' | b'"', ..] => self.push(TokenKind::String, quoted_length(self.rest)?)?,
            [b'`', ..] => self.push_identifier(TokenKind::Name, quoted_length(self.rest)?)?,
            [b'@', ..] => self.read_variable()?,
            // After a dot, a digit starts a name instead of a number.
            [b'0'..=b'9', ..] if !follows_dot => self.read_number()?,
            [b'.', ..] => self.read_dot()?,
            [b'$', ..] => return Err(syntax_error("a name that starts with $ needs backticks")),
            [byte, ..] if is_word_byte(byte) => self.read_word()?,
            [byte, ..] if b"(),;+-*/%=<>!~^&|:?".contains(byte) => self.read_symbol(*byte)?,
            _ => return Err(syntax_error("the statement has an unsupported character")),
        }
        Ok(())
    }

    fn skip_comment(&mut self, length: usize) {
        self.take(length);
        self.tokens.sql.push(b' ');
    }

    /// Reads a comment that starts with `/*`. If the server would execute its content, skips only
    /// its opening marker, so that the content is read as SQL.
    fn read_block_comment(&mut self) -> Result<(), OpaqueReason> {
        if let Some(opening_length) = self.executed_comment_opening()? {
            self.is_in_comment = true;
            self.skip_comment(opening_length);
            return Ok(());
        }

        // Any other comment is skipped up to its first `*/`.
        let content = self.after(b"/*".len());
        let Some(content_length) = content.windows(2).position(|pair| pair == b"*/") else {
            return Err(syntax_error("a comment is not closed"));
        };
        self.skip_comment(content_length + b"/**/".len());
        Ok(())
    }

    /// If the server would execute the comment that starts here, returns the length of its opening
    /// marker and its version number.
    fn executed_comment_opening(&self) -> Result<Option<usize>, OpaqueReason> {
        // `/*!` starts an executable comment. MariaDB also has a marker of its own.
        let has_common_marker = self.rest.starts_with(b"/*!");
        let has_mariadb_marker = self.version.is_mariadb && self.rest.starts_with(b"/*M!");
        if !has_common_marker && !has_mariadb_marker {
            return Ok(None);
        }
        if self.is_in_comment {
            return Err(syntax_error("executable comments cannot be nested"));
        }

        // The marker can be followed by the lowest version that executes the comment.
        let marker_length = if has_common_marker { b"/*!".len() } else { b"/*M!".len() };
        let (needed_version, version_length) = parse_comment_version(self.after(marker_length));

        // MariaDB skips the comments that refer to MySQL 5.7 and later.
        let is_only_for_mysql = self.version.is_mariadb
            && has_common_marker
            && MYSQL_ONLY_VERSIONS.contains(&needed_version);
        let is_executed = needed_version <= self.version.number && !is_only_for_mysql;
        Ok(is_executed.then_some(marker_length + version_length))
    }

    /// Reads a name in double quotes, in which a backslash has no meaning, and writes it with backticks.
    fn read_ansi_name(&mut self) -> Result<(), OpaqueReason> {
        let mut written = vec![b'`'];
        let mut rest = self.after(1);
        loop {
            rest = match rest {
                [] => return Err(syntax_error("a quote is not closed")),
                [b'"', b'"', after @ ..] => {
                    written.push(b'"');
                    after
                }
                [b'"', after @ ..] => {
                    self.rest = after;
                    break;
                }
                [b'`', after @ ..] => {
                    written.extend_from_slice(b"``");
                    after
                }
                [byte, after @ ..] => {
                    written.push(*byte);
                    after
                }
            };
        }
        written.push(b'`');

        // Two names whose backticks touch would be one name.
        if self.tokens.sql.ends_with(b"`") {
            self.tokens.sql.push(b' ');
        }
        self.append_identifier(TokenKind::Name, &written)?;
        if self.rest.starts_with(b"`") {
            self.tokens.sql.push(b' ');
        }
        Ok(())
    }

    fn read_variable(&mut self) -> Result<(), OpaqueReason> {
        let length = match self.after(1) {
            [b'@', next, ..] if is_word_byte(next) || *next == b'`' => {
                return self.push(TokenKind::SystemVariable, 2);
            }
            [b'"', ..] if self.has_ansi_quotes => {
                return Err(syntax_error("under ANSI_QUOTES, put backticks after @"));
            }
            name @ [b'\'' | b'"' | b'`', ..] => quoted_length(name)?,
            name => count_leading(name, |byte| is_word_byte(byte) || *byte == b'.'),
        };
        if length == 0 || !self.after(1).iter().take(length).all(|it| matches!(it, 1..0x80)) {
            return Err(syntax_error("a variable needs a name of ASCII characters"));
        }
        self.push(TokenKind::UserVariable, 1 + length)
    }

    /// Reads a dot, which either qualifies a name, as in `t.a`, or starts a number, as in `.5`.
    /// Fails where the server could read it differently than this lexer.
    fn read_dot(&mut self) -> Result<(), OpaqueReason> {
        let next_byte = self.after(1).first();
        let follows_name = self.is_last_token_a_name();

        // A name can start with a digit, so `t.5a` is a column of `t`, whereas `t .5` has a number.
        // The digits are a name only if a name directly precedes the dot, and that case is refused
        // if the preceding name is quoted.
        if next_byte.is_some_and(u8::is_ascii_digit) {
            let dot_offset = self.tokens.sql.len();
            let touches_previous =
                self.tokens.list.last().is_some_and(|token| token.end as usize == dot_offset);
            if !follows_name || !touches_previous {
                return self.read_number();
            }
            if self.tokens.sql.ends_with(b"`") {
                return Err(syntax_error("a name that starts with a digit needs backticks"));
            }
        }

        // MariaDB reads `.name` as a table of the default database, so a dot must follow a name.
        // The exception is `*.*`, which stands for all objects in GRANT and REVOKE.
        let is_all_objects = self.last_kind() == TokenKind::Symbol(b'*')
            && next_byte == Some(&b'*')
            && matches!(self.tokens.keyword(0), "grant" | "revoke");
        if !follows_name && !is_all_objects {
            return Err(syntax_error("a dot must follow a name"));
        }
        self.push(TokenKind::Symbol(b'.'), b".".len())
    }

    /// Returns true if the last token is an identifier, and not a reserved word.
    fn is_last_token_a_name(&self) -> bool {
        match self.last_kind() {
            TokenKind::Name => true,
            TokenKind::Word => {
                !self.tokens.names.last().is_some_and(|word| super::words::is_reserved(word))
            }
            _ => false,
        }
    }

    /// Reads a number, or a name that starts with digits.
    fn read_number(&mut self) -> Result<(), OpaqueReason> {
        let integer_length = count_leading(self.rest, u8::is_ascii_digit);
        let decimal_length = decimal_number_length(self.rest);
        let word_length = count_leading(self.rest, is_word_byte);
        let word = self.rest.get(..word_length).unwrap_or_default();

        let length = if is_hexadecimal_or_binary(word) {
            word_length
        } else if decimal_length == integer_length && word_length > integer_length {
            // Digits without a fraction or an exponent can start a name, such as `2nd`.
            return self.read_word();
        } else {
            decimal_length
        };

        // MySQL drops `1.e` before a dot or a parenthesis, so `db 1.e.t` would name a table.
        let next_byte = self.after(length).first();
        if next_byte.is_some_and(|byte| is_word_byte(byte) || *byte == b'.') {
            return Err(syntax_error("a number must be followed by a space or an operator"));
        }
        self.push(TokenKind::Number, length)
    }

    fn read_word(&mut self) -> Result<(), OpaqueReason> {
        let length = count_leading(self.rest, is_word_byte);
        let is_qualifier = matches!(self.after(length), [b'.', next, ..] if is_word_byte(next));
        let is_name = is_qualifier || self.last_kind() == TokenKind::Symbol(b'.');
        self.push_identifier(if is_name { TokenKind::Name } else { TokenKind::Word }, length)
    }

    fn read_symbol(&mut self, symbol: u8) -> Result<(), OpaqueReason> {
        let position = self.tokens.list.len();
        match symbol {
            b'(' if self.open.len() == NESTING_MAX => {
                return Err(OpaqueReason::Limit(format!("{NESTING_MAX} nested parentheses")));
            }
            b'(' => self.open.push(position),
            b')' => {
                let opener = self.open.pop().and_then(|at| self.tokens.list.get_mut(at));
                opener.ok_or_else(|| syntax_error("a parenthesis was not opened"))?.link =
                    position as u32;
            }
            // With the space that replaces a comment, `--` would start another comment.
            b'-' if self.tokens.sql.last() == Some(&b'-') => self.tokens.sql.push(b' '),
            _ => {}
        }
        self.push(TokenKind::Symbol(symbol), 1)
    }

    fn push_identifier(&mut self, kind: TokenKind, length: usize) -> Result<(), OpaqueReason> {
        let written = self.take(length);
        self.append_identifier(kind, written)
    }

    fn append_identifier(&mut self, kind: TokenKind, written: &[u8]) -> Result<(), OpaqueReason> {
        let written = std::str::from_utf8(written).ok();
        let Some(written) = written.filter(|it| it.is_ascii() || !self.is_latin1) else {
            return Err(syntax_error("a name outside ASCII needs the character set utf8mb4"));
        };
        if written.contains('\0') {
            return Err(syntax_error("a name has a NUL byte"));
        }
        let name = super::tokens::unquote_name(written);
        let lowercase = name.chars().map(|it| it.to_ascii_lowercase());
        self.append(kind, written.as_bytes())?;
        self.tokens.names.push(lowercase.collect());
        Ok(())
    }

    fn push(&mut self, kind: TokenKind, length: usize) -> Result<(), OpaqueReason> {
        let written = self.take(length);
        self.append(kind, written)
    }

    fn append(&mut self, kind: TokenKind, written: &[u8]) -> Result<(), OpaqueReason> {
        if self.tokens.list.len() == TOKENS_MAX {
            return Err(OpaqueReason::Limit(format!("{TOKENS_MAX} tokens")));
        }
        let Tokens { sql, list, names } = &mut self.tokens;
        let start = sql.len() as u32;
        sql.extend_from_slice(written);
        list.push(Token { kind, start, end: sql.len() as u32, link: names.len() as u32 });
        Ok(())
    }
}
