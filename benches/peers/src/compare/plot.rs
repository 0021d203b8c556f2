//! Plots throughput against the number of clients as SVG: dots for measurements, and a line for each fitted curve.
//!
//! There is no background and all colours are of middle brightness, so one picture suits light and
//! dark pages.

use serde::Serialize;

use super::usl::Usl;

const WIDTH: f64 = 640.0;
const LEFT: f64 = 62.0;
const RIGHT: f64 = WIDTH - 20.0;
const TOP: f64 = 32.0;
const BOTTOM: f64 = 290.0;
const LEGEND_TOP: f64 = BOTTOM + 62.0;
const LEGEND_LINE: f64 = 20.0;
const GREY: &str = "#757d87";
const COLOURS: [&str; 5] = ["#2f7de1", "#d2620a", "#1f9660", "#a65fd6", "#d6457a"];

/// One variant's throughput at each client count.
#[derive(Debug, Serialize)]
pub(super) struct Series<'a> {
    pub(super) name: &'a str,
    /// Pairs of client count and median requests per second.
    pub(super) points: Vec<(f64, f64)>,
    pub(super) fit: Option<Usl>,
}

impl Series<'_> {
    /// The variant's name and fitted coefficients.
    pub(super) fn describe(&self) -> String {
        let most = self.points.iter().map(|point| point.0).fold(1.0, f64::max);
        match self.fit {
            Some(fit) => format!("{}: {}", self.name, fit.describe(most)),
            None => self.name.to_owned(),
        }
    }
}

/// Renders the plot, with clients on a logarithmic x-axis and `unit` labelling the y-axis.
pub(super) fn svg(all: &[Series<'_>], unit: &str) -> String {
    let points = || all.iter().flat_map(|series| &series.points);
    let doublings = points().map(|p| p.0).fold(2.0, f64::max).log2().ceil();
    let highest = 1.05 * points().map(|p| p.1).fold(10.0, f64::max);
    let step = grid_step(highest);
    let lines = (highest / step).ceil();
    let x = |clients: f64| LEFT + (RIGHT - LEFT) * clients.log2() / doublings;
    let y = |rate: f64| BOTTOM - (BOTTOM - TOP) * rate / (lines * step);
    let height = LEGEND_TOP + LEGEND_LINE * all.len() as f64 - 8.0;

    let mut svg = format!(
        "<svg xmlns='http://www.w3.org/2000/svg' width='{WIDTH}' height='{height}' \
         viewBox='0 0 {WIDTH} {height}' font-family='sans-serif' font-size='13' fill='{GREY}'>\n\
         <title>{unit} against clients, with the Universal Scalability Law</title>\n"
    );
    svg += &label(8.0, 16.0, "start", unit);
    svg += &label(
        f64::midpoint(LEFT, RIGHT),
        BOTTOM + 38.0,
        "middle",
        "clients",
    );
    for rate in (0..=lines as u32).map(|line| f64::from(line) * step) {
        let y = y(rate);
        svg += &format!("<path d='M{LEFT} {y:.1}H{RIGHT}' stroke='{GREY}' opacity='.3'/>\n");
        svg += &label(LEFT - 8.0, y + 4.0, "end", &rate.to_string());
    }
    for clients in (0..=doublings as i32).map(|power| 2_f64.powi(power)) {
        svg += &label(x(clients), BOTTOM + 20.0, "middle", &clients.to_string());
    }
    for ((series, colour), row) in all.iter().zip(COLOURS.iter().cycle()).zip(0_u32..) {
        svg += &format!("<g fill='{colour}'>\n");
        if let Some(fit) = series.fit {
            let curve: Vec<String> = (0..=48)
                .map(|at| (doublings * f64::from(at) / 48.0).exp2())
                .map(|n| format!("{:.1},{:.1}", x(n), y(fit.at(n))))
                .collect();
            let curve = curve.join(" ");
            svg += &format!(
                "<polyline points='{curve}' fill='none' stroke='{colour}' stroke-width='2'/>\n"
            );
        }
        for &(clients, rate) in &series.points {
            let (x, y) = (x(clients), y(rate));
            svg += &format!("<circle cx='{x:.1}' cy='{y:.1}' r='3.5'/>\n");
        }
        let y = LEGEND_TOP + LEGEND_LINE * f64::from(row);
        svg += &label(8.0, y, "start", &series.describe());
        svg += "</g>\n";
    }
    svg + "</svg>\n"
}

/// Returns the spacing of the grid lines: the smallest round number (1, 2 or 5 times a power of ten) that
/// reaches `highest` in six steps.
fn grid_step(highest: f64) -> f64 {
    let power = 10_f64.powi((highest / 6.0).log10().floor() as i32);
    let mut steps = [1.0, 2.0, 5.0].into_iter().map(|factor| factor * power);
    steps
        .find(|step| 6.0 * step >= highest)
        .unwrap_or(10.0 * power)
}

fn label(x: f64, y: f64, anchor: &str, text: &str) -> String {
    let text = text.replace('&', "&amp;").replace('<', "&lt;");
    format!("<text x='{x:.1}' y='{y:.1}' text-anchor='{anchor}'>{text}</text>\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn points_lie_on_their_axes_and_names_stay_text() {
        let series = Series {
            name: "a<b&c",
            points: vec![(1.0, 0.0), (4.0, 3_000.0), (16.0, 5_500.0)],
            fit: None,
        };
        let svg = svg(&[series], "commands/s");
        // The axes end at 16 clients and 6,000 a second, so the second point is in the middle.
        assert!(svg.contains("cx='62.0' cy='290.0'"), "{svg}");
        assert!(svg.contains("cx='341.0' cy='161.0'"), "{svg}");
        assert!(svg.contains(">a&lt;b&amp;c<"), "{svg}");
    }
}
