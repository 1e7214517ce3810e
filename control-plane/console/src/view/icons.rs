//! The icons. Each is an outline, as an SVG path in a square of 20 units.

use maud::{Html, html};

pub(crate) const DATABASE: &str =
    "M4 5c0-3 12-3 12 0s-12 3-12 0v10c0 3 12 3 12 0V5M4 10c0 3 12 3 12 0";
pub(crate) const QUERY: &str = "M3 4h14v12H3zM6 8l2.5 2L6 12M10.5 12.5H14";
pub(crate) const INBOX: &str = "M3 11l2-7h10l2 7v5H3zM3 11h4l1 2h4l1-2h4";
pub(crate) const CHART: &str = "M3 17h14M5 14V9M10 14V3M15 14V7";
pub(crate) const DOCUMENT: &str = "M4 3h12v14H4zM7 7h6M7 10h6M7 13h3";
pub(crate) const EYE: &str = "M2 10c4-7 12-7 16 0-4 7-12 7-16 0M8 10a2 2 0 104 0 2 2 0 10-4 0";
pub(crate) const AGENT: &str = "M4 7h12v9H4zM10 3v4M7.5 11v1M12.5 11v1";
pub(crate) const LIST: &str = "M3 5h2M8 5h9M3 10h2M8 10h9M3 15h2M8 15h9";
pub(crate) const TABLE: &str = "M3 4h14v12H3zM3 8h14M8 4v12";
pub(crate) const PERSON: &str = "M7 6.5a3 3 0 106 0 3 3 0 10-6 0M4 17c0-6 12-6 12 0";
pub(crate) const SHIELD: &str = "M10 2.5l6 2.5v5c0 4-3 6-6 7.5C7 16 4 14 4 10V5zM7.5 10l2 2 3-4";
pub(crate) const SERVERS: &str = "M3 4h14v5H3zM3 11h14v5H3zM6 6.5h1M6 13.5h1";
pub(crate) const KEY: &str = "M3 13a3.5 3.5 0 107 0 3.5 3.5 0 10-7 0M9 10.5L16 3.5M13.5 6l2.5 2.5";
pub(crate) const WARNING: &str = "M10 3l7.5 13.5h-15zM10 8v4M10 14.3v.2";
pub(crate) const SLIDERS: &str = "M3 6h8M15 6h2M13 4v4M3 14h2M9 14h8M7 12v4";
pub(crate) const REPEAT: &str = "M4 9V6h12l-3-3M16 11v3H4l3 3";
pub(crate) const UPLOAD: &str = "M10 13V3M6 7l4-4 4 4M4 13v4h12v-4";
pub(crate) const PLAY: &str = "M6.5 4.5v11l9-5.5z";

/// Renders an icon. The text beside it says the same.
pub(crate) fn icon(path: &str) -> Html {
    html! { svg.icon aria-hidden="true" viewBox="0 0 20 20" { path d=(path) {} } }
}
