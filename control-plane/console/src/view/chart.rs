//! Draws charts as inline SVG. Labels are HTML, so that they do not scale with the drawing.

use maud::{Html, html};
use writ_model::text::format_thousands;

use super::{Tone, time};

/// The height of a chart and the width of one column, in SVG units.
const HEIGHT: u64 = 1_000;
const COLUMN_WIDTH: usize = 10;

/// One column of a stacked chart.
pub(crate) struct ChartColumn {
    /// The start of the column's interval, in microseconds since the Unix epoch.
    pub(crate) start: i64,
    /// The label, colour and value of each segment, from the bottom up.
    pub(crate) segments: Vec<(&'static str, Tone, u64)>,
}

impl ChartColumn {
    pub(crate) fn total(&self) -> u64 {
        self.segments.iter().map(|(_, _, value)| value).sum()
    }

    fn draw(&self, index: usize, maximum: u64) -> Html {
        let mut top = HEIGHT;
        let parts: Vec<String> = self
            .segments
            .iter()
            .map(|(label, _, value)| format!("{label} {}", format_thousands(*value)))
            .collect();
        let rectangles = self.segments.iter().filter(|(_, _, value)| *value > 0).map(|(_, tone, value)| {
            // A single denial among thousands of statements must stay visible.
            let height = (value * HEIGHT / maximum).max(8);
            top = top.saturating_sub(height);
            html! { rect class=(tone.css_class()) x=(index * COLUMN_WIDTH + 1) y=(top) width=(COLUMN_WIDTH - 2) height=(height) {} }
        });
        html! { g { title { (time::format_iso(self.start).replace('T', " ")) " UTC: " (parts.join(", ")) } @for it in rectangles { (it) } } }
    }
}

/// Returns a round, even number that is at least `value`.
fn axis_maximum(value: u64) -> u64 {
    let magnitude = 10_u64.pow(value.max(1).ilog10());
    [2, 4, 6, 8, 10]
        .map(|step| step * magnitude)
        .into_iter()
        .find(|it| *it >= value)
        .unwrap_or(value)
}

/// Draws a stacked column chart over time. `description` is for screen readers.
pub(crate) fn draw_stacked_columns(description: &str, columns: &[ChartColumn]) -> Html {
    let maximum = axis_maximum(columns.iter().map(ChartColumn::total).max().unwrap_or(0));
    let width = columns.len() * COLUMN_WIDTH;
    html! {
        .chart {
            .axis aria-hidden="true" { span { (format_thousands(maximum)) } span { (format_thousands(maximum / 2)) } span { "0" } }
            svg role="img" aria-label=(description) viewBox={ "0 0 " (width) " " (HEIGHT) } preserveAspectRatio="none" {
                @for y in [0, HEIGHT / 2, HEIGHT] { line x1="0" x2=(width) y1=(y) y2=(y) {} }
                @for (index, column) in columns.iter().enumerate().filter(|(_, it)| it.total() > 0) { (column.draw(index, maximum)) }
            }
            .span { @for column in columns.first().into_iter().chain(columns.last()) { (time::render_time(column.start)) } }
        }
    }
}

/// Draws one horizontal bar. Its segments are shares of `total`, and the page gives their numbers.
pub(crate) fn draw_bar(segments: &[(Tone, u64)], total: u64) -> Html {
    let mut left = 0;
    let rectangles = segments.iter().filter(|(_, value)| *value > 0).map(|(tone, value)| {
        let width = (value * 1_000 / total.max(1)).max(10);
        left += width;
        html! { rect class=(tone.css_class()) x=(left.min(1_000).saturating_sub(width)) width=(width) height="1" {} }
    });
    html! { svg.bar aria-hidden="true" viewBox="0 0 1000 1" preserveAspectRatio="none" { @for it in rectangles { (it) } } }
}
