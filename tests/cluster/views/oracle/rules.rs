//! The oracle's edits of its two modules. None raises a version number.

use rand::RngExt as _;
use rand::rngs::StdRng;

use crate::views::bills::module_path;

pub(super) const MODULES: [&str; 2] = ["bills", "owned"];

/// A charge of these people pads its bill's state, so that views store it in parts, and that it stays in an engine.
pub(super) const PADDING_BYTES: [(&str, usize); 2] = [("bob", 7000), ("eve", 20_000)];

/// The factors by which parts of the code multiply amounts.
#[derive(Debug, Clone, Copy)]
pub(super) struct Rules {
    pub(super) evolve_helper: i64,
    pub(super) upcaster: i64,
    pub(super) totals_helper: i64,
    pub(super) totals_handler: i64,
    pub(super) lines_helper: i64,
    pub(super) lines_handler: i64,
    pub(super) row_helper: i64,
}

impl Rules {
    pub(super) const FIRST: Self = Self {
        evolve_helper: 1,
        upcaster: 1,
        totals_helper: 1,
        totals_handler: 1,
        lines_helper: 1,
        lines_handler: 1,
        row_helper: 1,
    };

    /// The factor by which a view multiplies upcast amounts.
    pub(super) fn factor(self, view: &str) -> i64 {
        match view {
            "bill_states" => self.evolve_helper,
            "open_bills" => self.evolve_helper * self.row_helper,
            "bill_lines" => self.lines_helper * self.lines_handler,
            _ => self.totals_helper * self.totals_handler,
        }
    }

    fn factors(&mut self, module: &str) -> Vec<&mut i64> {
        match module {
            "bills" => vec![
                &mut self.evolve_helper,
                &mut self.upcaster,
                &mut self.totals_helper,
                &mut self.totals_handler,
            ],
            _ => vec![
                &mut self.lines_helper,
                &mut self.lines_handler,
                &mut self.row_helper,
            ],
        }
    }

    /// Gives one factor another value from 1 to 5, so that no upcast amount equals `UNLUCKY`.
    pub(super) fn edit(&mut self, module: &str, random: &mut StdRng) {
        let mut factors = self.factors(module);
        let factor = factors.swap_remove(random.random_range(0..factors.len()));
        *factor = (*factor + random.random_range(0..4)) % 5 + 1;
    }

    pub(super) fn revert(&mut self, module: &str, mut earlier: Self) {
        for (factor, earlier) in self
            .factors(module)
            .into_iter()
            .zip(earlier.factors(module))
        {
            *factor = *earlier;
        }
    }

    /// In `bills`, `Charged` has version 2, and `Pad` lengthens a stream by events that change nothing.
    pub(super) fn source(self, module: &str) -> String {
        let Self {
            evolve_helper,
            upcaster,
            totals_helper,
            totals_handler,
            lines_helper,
            lines_handler,
            row_helper,
        } = self;
        let source = std::fs::read_to_string(module_path(module)).expect("the module is there");
        let source = source.replace("export default", "const m =");
        let paddings = serde_json::json!(PADDING_BYTES);
        match module {
            "bills" => format!(
                "{}
                const weigh = it => it * {evolve_helper}, scale = it => it * {totals_helper};
                const {{commands, events}} = m.aggregates.bill;
                Object.assign(events.Charged, {{version: 2, upcast: {{1: it => ({{...it, amount: it.amount * {upcaster}}})}}}});
                commands.Pad = {{decide: () => Array(64).fill({{type: 'Padded'}})}};
                events.Padded = {{evolve: it => it}};
                const {{evolve}} = events.Charged, paddings = Object.fromEntries({paddings}.map(([person, bytes]) => [person, 'x'.repeat(bytes)]));
                events.Charged.evolve = (state, data) => ({{...evolve(state, data), padding: paddings[data.person]}});
                m.views.person_totals.store = 'reports';
                export default m;",
                source
                    .replace("+ amount", "+ weigh(amount)")
                    .replace("checked(data.amount)", &format!("scale(checked(data.amount)) * {totals_handler}"))
            ),
            _ => format!(
                "{}
                const scale = it => it * {lines_helper}, due = it => it * {row_helper};
                m.views.bill_lines.store = m.views.open_bills.store = 'reports';
                export default m;",
                source
                    .replace("+ amount", &format!("+ scale(amount) * {lines_handler}"))
                    .replace("due: total", "due: due(total)")
            ),
        }
    }
}
