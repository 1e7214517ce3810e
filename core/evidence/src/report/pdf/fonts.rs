//! Measures, wraps and draws text in the standard PDF fonts.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::LazyLock;

use super::super::{RichText, TextStyle};

/// A standard PDF font.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Font {
    Regular = 1,
    Bold = 2,
    Fixed = 3,
}

/// Glyph widths from space to `~` by font name, in thousandths of the font size.
static GLYPH_WIDTHS: LazyLock<BTreeMap<String, Vec<u32>>> = LazyLock::new(|| {
    serde_json::from_str(include_str!("../../../data/widths.json")).unwrap_or_default()
});
const MONOSPACE_GLYPH_WIDTH: u32 = 600;
/// The width assumed for other glyphs. No accented letter is wider, so lines never overflow.
const FALLBACK_GLYPH_WIDTH: u32 = 1_000;
/// The font size, in the unit of glyph widths.
const GLYPH_UNITS_PER_EM: u32 = 1_000;

impl Font {
    pub(super) const ALL: [Self; 3] = [Self::Regular, Self::Bold, Self::Fixed];

    pub(super) fn base_font_name(self) -> &'static str {
        match self {
            Self::Regular => "Helvetica",
            Self::Bold => "Helvetica-Bold",
            Self::Fixed => "Courier",
        }
    }

    pub(super) fn resource_name(self) -> String {
        format!("F{}", self as u8)
    }

    fn glyph_width(self, code: u8) -> u32 {
        let of = |widths: &Vec<u32>| widths.get(usize::from(code.wrapping_sub(b' '))).copied();
        let widths = GLYPH_WIDTHS.get(self.base_font_name());
        widths.map_or(MONOSPACE_GLYPH_WIDTH, |widths| of(widths).unwrap_or(FALLBACK_GLYPH_WIDTH))
    }
}

/// An RGB color in PDF syntax.
pub(super) type Colour = &'static str;
pub(super) const TEXT_COLOR: Colour = "0.106 0.141 0.188";
pub(super) const MUTED_COLOR: Colour = "0.357 0.404 0.463";
pub(super) const FAILURE_COLOR: Colour = "0.702 0.149 0.118";
const SUCCESS_COLOR: Colour = "0.11 0.478 0.271";
const WARNING_COLOR: Colour = "0.541 0.353 0";

/// A font and a color.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct TextPen {
    font: Font,
    colour: Colour,
}

impl TextPen {
    pub(super) const fn new(font: Font, colour: Colour) -> Self {
        Self { font, colour }
    }
}

/// Returns the font and color for a style, or `plain` for unstyled text.
fn pen_for_style(tone: TextStyle, plain: TextPen) -> TextPen {
    match tone {
        TextStyle::Plain => plain,
        TextStyle::Strong => TextPen::new(Font::Bold, TEXT_COLOR),
        TextStyle::Good => TextPen::new(Font::Bold, SUCCESS_COLOR),
        TextStyle::Bad => TextPen::new(Font::Bold, FAILURE_COLOR),
        TextStyle::Look => TextPen::new(Font::Bold, WARNING_COLOR),
        TextStyle::Soft => TextPen::new(Font::Regular, MUTED_COLOR),
        TextStyle::Code => TextPen::new(Font::Fixed, TEXT_COLOR),
    }
}

/// Encodes text as WinAnsi, escaping unsupported characters.
fn encode_win_ansi(text: &str) -> Vec<u8> {
    let mut out = Vec::with_capacity(text.len());
    for letter in text.chars() {
        match letter {
            '…' => out.push(0x85),
            '–' => out.push(0x96),
            ' '..='~' | '\u{a1}'..='\u{ac}' | '\u{ae}'..='\u{ff}' => {
                out.push(u8::try_from(u32::from(letter)).unwrap_or(b'?'));
            }
            _ => out.extend(letter.escape_unicode().to_string().into_bytes()),
        }
    }
    out
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Letter {
    pen: TextPen,
    code: u8,
}

impl Letter {
    fn is_blank(&self) -> bool {
        self.code == b' '
    }

    fn glyph_width(&self) -> u32 {
        self.pen.font.glyph_width(self.code)
    }
}

/// Wraps text to a width, and returns the lines. A word is split only if it is wider than a line.
///
/// `plain_pen` draws the text that has no style of its own.
pub(super) fn wrap_text(
    text: &RichText,
    plain_pen: TextPen,
    font_size: u32,
    width: u32,
) -> Vec<Vec<Letter>> {
    let letters = encode_letters(text, plain_pen);

    // Glyph widths are relative to the font size, so convert the width to their unit.
    let line_width = width * GLYPH_UNITS_PER_EM / font_size;
    let mut lines: Vec<Vec<Letter>> = Vec::new();
    let mut used_width = 0;
    for word in letters.split_inclusive(Letter::is_blank) {
        let word_width: u32 = word.iter().map(visible_width).sum();
        for (index, letter) in word.iter().enumerate() {
            // A word starts on the current line only if all of it fits there, so its first letter
            // asks for the width of the whole word. A later letter asks only for its own width, and
            // starts a new line only if the word is wider than a line.
            let needed_width = if index == 0 { word_width } else { visible_width(letter) };
            match lines.last_mut() {
                Some(line) if used_width + needed_width <= line_width => line.push(*letter),
                _ => {
                    lines.push(vec![*letter]);
                    used_width = 0;
                }
            }
            used_width += letter.glyph_width();
        }
    }

    lines
}

/// Encodes text as letters, each with the pen for its style.
fn encode_letters(text: &RichText, plain_pen: TextPen) -> Vec<Letter> {
    let mut letters = Vec::new();
    for span in text {
        let pen = pen_for_style(span.style, plain_pen);
        for code in encode_win_ansi(&span.text) {
            letters.push(Letter { pen, code });
        }
    }
    letters
}

/// Returns the width that a letter needs at the end of a line. A space needs none.
fn visible_width(letter: &Letter) -> u32 {
    if letter.is_blank() { 0 } else { letter.glyph_width() }
}

/// Returns the PDF operators that draw a line at the current position.
pub(super) fn pdf_operators_for_line(line: &[Letter], size: u32) -> String {
    let mut out = String::new();
    for run in line.chunk_by(|one, next| one.pen == next.pen) {
        let Some(Letter { pen: TextPen { font, colour }, .. }) = run.first() else { continue };
        let _ = write!(out, "/{} {size} Tf {colour} rg (", font.resource_name());
        for Letter { code, .. } in run {
            let _ = match code {
                b'(' | b')' | b'\\' | 0x80.. => write!(out, "\\{code:03o}"),
                _ => out.write_char(char::from(*code)),
            };
        }
        out.push_str(") Tj\n");
    }
    out
}

#[cfg(test)]
mod tests {
    use super::super::super::{plain_text, styled_span};
    use super::*;

    #[test]
    fn wrapping_fits_the_column_width_and_loses_no_characters() {
        let long = "x".repeat(300);
        let text = format!("Ünder the \u{202e}sun {long} and so on, … to 日");
        let mut line = plain_text(&text);
        line.push(styled_span(TextStyle::Code, "a-hash-that-goes-on"));
        let lines = wrap_text(&line, TextPen::new(Font::Regular, TEXT_COLOR), 900, 12_000);
        assert!(lines.len() > 10);
        for line in &lines {
            let seen = line.split_last().filter(|(last, _)| last.is_blank());
            let seen = seen.map_or(line.as_slice(), |(_, others)| others);
            assert!(seen.iter().map(Letter::glyph_width).sum::<u32>() * 900 <= 12_000_000);
        }
        let all: Vec<u8> = lines.into_iter().flatten().map(|letter| letter.code).collect();
        assert_eq!(all, [encode_win_ansi(&text), encode_win_ansi("a-hash-that-goes-on")].concat());
        assert_eq!(encode_win_ansi("é\u{202e}"), b"\xe9\\u{202e}");
        assert_eq!(Font::ALL.map(|font| font.glyph_width(b'i')), [222, 278, 600]);
    }
}
