//! Draws a graph whose nodes stand in columns, and whose arrows point to the right.

use maud::{Html, html};

/// The size of a node, and the distance between the corners of neighbors, in pixels.
const NODE_SIZE: (usize, usize) = (164, 46);
const NODE_SPACING: (usize, usize) = (208, 58);
/// The further distance between columns if the arrows have labels, in pixels.
const LABEL_WIDTH: usize = 76;

/// The most characters that fit into a node's lines and an arrow's label.
const NAME_CHARS_MAX: usize = 19;
const CAPTION_CHARS_MAX: usize = 25;
const LABEL_CHARS_MAX: usize = 18;

/// A box with a name above a caption.
pub(crate) struct GraphNode {
    pub(crate) name: String,
    pub(crate) caption: String,
    pub(crate) class: &'static str,
    pub(crate) column: usize,
}

/// An arrow between two nodes, by index.
pub(crate) struct GraphArrow {
    pub(crate) from: usize,
    pub(crate) to: usize,
    pub(crate) label: String,
    pub(crate) is_uncertain: bool,
}

#[derive(Default)]
pub(crate) struct LayeredGraph {
    pub(crate) nodes: Vec<GraphNode>,
    pub(crate) arrows: Vec<GraphArrow>,
    pub(crate) has_labels: bool,
}

impl LayeredGraph {
    /// Adds an arrow, unless the graph has it or it does not point to the right.
    pub(crate) fn add_arrow(&mut self, arrow: GraphArrow) {
        let is_known = self.arrows.iter().any(|it| it.from == arrow.from && it.to == arrow.to);
        if !is_known && self.nodes[arrow.from].column < self.nodes[arrow.to].column {
            self.arrows.push(arrow);
        }
    }

    fn column_spacing(&self) -> usize {
        NODE_SPACING.0 + if self.has_labels { LABEL_WIDTH } else { 0 }
    }

    fn count_nodes_in_column(&self, column: usize) -> usize {
        self.nodes.iter().filter(|node| node.column == column).count()
    }

    fn max_nodes_per_column(&self) -> usize {
        self.nodes.iter().map(|node| self.count_nodes_in_column(node.column)).max().unwrap_or(0)
    }

    /// Returns the top left corner of a node. Each column is centered, and the image has a margin of one pixel.
    fn node_position(&self, index: usize) -> (usize, usize) {
        let column = self.nodes[index].column;
        let row = self.nodes[..index].iter().filter(|node| node.column == column).count();
        let free_rows = self.max_nodes_per_column() - self.count_nodes_in_column(column);

        (
            1 + column * self.column_spacing(),
            1 + row * NODE_SPACING.1 + free_rows * NODE_SPACING.1 / 2,
        )
    }

    /// Renders the graph as an SVG image. The page must say the same in text.
    pub(crate) fn render(&self) -> Html {
        let last_column = self.nodes.iter().map(|node| node.column).max().unwrap_or(0);
        let last_row = self.max_nodes_per_column().saturating_sub(1);
        let (node_width, node_height) = NODE_SIZE;
        let width = last_column * self.column_spacing() + node_width + 2;
        let height = last_row * NODE_SPACING.1 + node_height + 2;

        html! {
            .scroll.lineage.labelled[self.has_labels] role="group" aria-label="Lineage graph" tabindex="0" {
                svg aria-hidden="true" width=(width) viewBox={ "0 0 " (width) " " (height) } {
                    @for arrow in &self.arrows { (self.render_arrow(arrow)) }
                    @for (index, node) in self.nodes.iter().enumerate() {
                        @let (x, y) = self.node_position(index);
                        g class=(node.class) {
                            rect x=(x) y=(y) width=(node_width) height=(node_height) rx="8" {}
                            text.name x=(x + 10) y=(y + 19) { (truncate_text(&node.name, NAME_CHARS_MAX)) }
                            text x=(x + 10) y=(y + 36) { (truncate_text(&node.caption, CAPTION_CHARS_MAX)) }
                        }
                    }
                }
            }
        }
    }

    /// Renders a curve that leaves the right side of one node, and ends just before the other's left side.
    fn render_arrow(&self, arrow: &GraphArrow) -> Html {
        let (from_left, from_top) = self.node_position(arrow.from);
        let (to_left, to_top) = self.node_position(arrow.to);
        let x1 = from_left + NODE_SIZE.0;
        let y1 = from_top + NODE_SIZE.1 / 2;
        let x2 = to_left - 2;
        let y2 = to_top + NODE_SIZE.1 / 2;
        let middle = x1.midpoint(x2);

        html! {
            path.uncertain[arrow.is_uncertain] d={ (format!("M{x1} {y1}C{middle} {y1} {middle} {y2} {x2} {y2}m-5 -4l5 4l-5 4")) } {}
            @if !arrow.label.is_empty() {
                text.label x=(middle) y=(y1.midpoint(y2) - 5) { (truncate_text(&arrow.label, LABEL_CHARS_MAX)) }
            }
        }
    }
}

fn truncate_text(text: &str, chars_max: usize) -> String {
    let is_long = text.chars().count() > chars_max;
    let kept = text.chars().take(chars_max - usize::from(is_long));
    kept.chain(is_long.then_some('…')).collect()
}
