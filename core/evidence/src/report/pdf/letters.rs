//! How wide a text is, where it breaks, and how a line of it is drawn. The widths are those of the fonts that every PDF reader has.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::LazyLock;

use super::super::{Line, Tone};

/// A font that every reader has; pages call it by its number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Font {
    Regular = 1,
    Bold = 2,
    Fixed = 3,
}

/// By a font's name, from the space to `~`, in thousandths of the size.
static WIDTHS: LazyLock<BTreeMap<String, Vec<u32>>> = LazyLock::new(|| {
    serde_json::from_str(include_str!("../../../data/documents/widths.json")).unwrap_or_default()
});
const FIXED_THOUSANDTHS: u32 = 600;
/// Of all other letters: no accented one is wider, so lines break a little early at most.
const OTHER_THOUSANDTHS: u32 = 1_000;

impl Font {
    pub(super) const ALL: [Self; 3] = [Self::Regular, Self::Bold, Self::Fixed];

    pub(super) fn base(self) -> &'static str {
        match self {
            Self::Regular => "Helvetica",
            Self::Bold => "Helvetica-Bold",
            Self::Fixed => "Courier",
        }
    }

    pub(super) fn name(self) -> String {
        format!("F{}", self as u8)
    }

    fn thousandths(self, code: u8) -> u32 {
        let of = |widths: &Vec<u32>| widths.get(usize::from(code.wrapping_sub(b' '))).copied();
        let widths = WIDTHS.get(self.base());
        widths.map_or(FIXED_THOUSANDTHS, |widths| of(widths).unwrap_or(OTHER_THOUSANDTHS))
    }
}

/// Red, green and blue, as a page says them.
pub(super) type Colour = &'static str;
pub(super) const INK: Colour = "0.106 0.141 0.188";
pub(super) const SOFT: Colour = "0.357 0.404 0.463";
pub(super) const BAD: Colour = "0.702 0.149 0.118";
const GOOD: Colour = "0.11 0.478 0.271";
const LOOK: Colour = "0.541 0.353 0";

/// What letters are written with.
pub(super) type Pen = (Font, Colour);

/// That of a tone; what has none is written as its place says.
fn pen(tone: Tone, plain: Pen) -> Pen {
    match tone {
        Tone::Plain => plain,
        Tone::Strong => (Font::Bold, INK),
        Tone::Good => (Font::Bold, GOOD),
        Tone::Bad => (Font::Bold, BAD),
        Tone::Look => (Font::Bold, LOOK),
        Tone::Soft => (Font::Regular, SOFT),
        Tone::Code => (Font::Fixed, INK),
    }
}

/// A text as these fonts have it; what they have no sign for is written out.
fn encoded(text: &str) -> Vec<u8> {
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
    pen: Pen,
    code: u8,
}

impl Letter {
    fn is_blank(&self) -> bool {
        self.code == b' '
    }

    fn thousandths(&self) -> u32 {
        self.pen.0.thousandths(self.code)
    }
}

/// The lines that a text takes up within a width. They break before a word, and within one only where it is wider than a line.
pub(super) fn wrapped(line: &Line, plain: Pen, size: u32, width: u32) -> Vec<Vec<Letter>> {
    let letters = line.iter().flat_map(|piece| {
        let pen = pen(piece.tone, plain);
        encoded(&piece.text).into_iter().map(move |code| Letter { pen, code })
    });
    let letters: Vec<Letter> = letters.collect();
    let seen = |letter: &Letter| if letter.is_blank() { 0 } else { letter.thousandths() };
    let (mut lines, mut x, room) = (Vec::<Vec<Letter>>::new(), 0, width * 1_000 / size);
    for word in letters.split_inclusive(Letter::is_blank) {
        for (at, letter) in word.iter().enumerate() {
            let needs = if at == 0 { word.iter().map(seen).sum() } else { seen(letter) };
            match lines.last_mut().filter(|_| x + needs <= room) {
                Some(last) => last.push(*letter),
                None => {
                    lines.push(vec![*letter]);
                    x = 0;
                }
            }
            x += letter.thousandths();
        }
    }
    lines
}

/// The operators that write a line from where a page's cursor is.
pub(super) fn drawn(line: &[Letter], size: u32) -> String {
    let mut out = String::new();
    for run in line.chunk_by(|one, next| one.pen == next.pen) {
        let Some(Letter { pen: (font, colour), .. }) = run.first() else { continue };
        let _ = write!(out, "/{} {size} Tf {colour} rg (", font.name());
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
    use super::super::super::{piece, plain};
    use super::*;

    #[test]
    fn no_line_is_wider_than_its_column_and_no_letter_is_lost() {
        let long = "x".repeat(300);
        let text = format!("Ünder the \u{202e}sun {long} and so on, … to 日");
        let mut line = plain(&text);
        line.push(piece(Tone::Code, "a-hash-that-goes-on"));
        let lines = wrapped(&line, (Font::Regular, INK), 900, 12_000);
        assert!(lines.len() > 10);
        for line in &lines {
            let seen = line.split_last().filter(|(last, _)| last.is_blank());
            let seen = seen.map_or(line.as_slice(), |(_, others)| others);
            assert!(seen.iter().map(Letter::thousandths).sum::<u32>() * 900 <= 12_000_000);
        }
        let all: Vec<u8> = lines.into_iter().flatten().map(|letter| letter.code).collect();
        assert_eq!(all, [encoded(&text), encoded("a-hash-that-goes-on")].concat());
        assert_eq!(encoded("é\u{202e}"), b"\xe9\\u{202e}");
        assert_eq!(Font::ALL.map(|font| font.thousandths(b'i')), [222, 278, 600]);
    }
}
