//! Fits the Universal Scalability Law, X(N) = λN / (1 + σ(N − 1) + κN(N − 1)), to throughput X
//! against clients N.

use serde::Serialize;

/// Coordinate descent iterations; ample for three unknowns.
const SWEEPS: usize = 20_000;

/// The coefficients of a fitted Universal Scalability Law curve. None is negative.
#[derive(Debug, Clone, Copy, Serialize)]
pub(super) struct Usl {
    /// λ: requests a second with one client.
    lambda: f64,
    /// σ: contention.
    sigma: f64,
    /// κ: coherency.
    kappa: f64,
    /// The root mean square of the points' relative distance from the curve.
    error: f64,
}

impl Usl {
    /// Fits (clients, throughput) points. Needs at least four distinct client counts.
    ///
    /// Substitute a = 1/λ, b = σ/λ and c = κ/λ. The ratio of measured to predicted throughput is then linear in them:
    /// X/X(N) = (X/N)(a + b(N − 1) + cN(N − 1)). Coordinate descent minimises the squared distance of this ratio
    /// from 1, while keeping a, b and c at 0 or above.
    pub(super) fn fit(points: &[(f64, f64)]) -> Option<Self> {
        let mut counts: Vec<f64> = points.iter().map(|&(n, _)| n).collect();
        counts.sort_by(f64::total_cmp);
        counts.dedup();
        if counts.len() < 4 {
            return None;
        }
        let column = |term: fn(f64) -> f64| -> Vec<f64> {
            points.iter().map(|&(n, x)| x / n * term(n)).collect()
        };
        let columns = [
            column(|_| 1.0),
            column(|n| n - 1.0),
            column(|n| n * (n - 1.0)),
        ];
        let dot = |a: &[f64], b: &[f64]| a.iter().zip(b).map(|(a, b)| a * b).sum::<f64>();
        let mut unknowns = [0.0_f64; 3];
        let mut residuals = vec![1.0; points.len()];
        for _ in 0..SWEEPS {
            for (unknown, column) in unknowns.iter_mut().zip(&columns) {
                let step = (dot(column, &residuals) / dot(column, column)).max(-*unknown);
                *unknown += step;
                for (residual, term) in residuals.iter_mut().zip(column) {
                    *residual -= step * term;
                }
            }
        }
        let [a, b, c] = unknowns;
        (a > 0.0).then(|| Self {
            lambda: 1.0 / a,
            sigma: b / a,
            kappa: c / a,
            error: (dot(&residuals, &residuals) / points.len() as f64).sqrt(),
        })
    }

    /// The throughput with `n` clients.
    pub(super) fn at(&self, n: f64) -> f64 {
        self.lambda * n / (1.0 + self.sigma * (n - 1.0) + self.kappa * n * (n - 1.0))
    }

    /// The client count at which throughput peaks, if it has a peak.
    fn peak(&self) -> Option<f64> {
        (self.kappa > 0.0).then(|| ((1.0 - self.sigma) / self.kappa).max(1.0).sqrt())
    }

    /// Formats the coefficients, and the peak throughput if it is reached with no more than `most` clients.
    pub(super) fn describe(&self, most: f64) -> String {
        let peak = match self.peak().filter(|&peak| peak <= most) {
            Some(peak) => format!("peak {:.0}/s at {peak:.0} clients", self.at(peak)),
            None => format!("no peak up to {most} clients"),
        };
        format!(
            "λ {:.0}/s, σ {:.3}, κ {:.1e}, error {:.0} %, {peak}",
            self.lambda,
            self.sigma,
            self.kappa,
            100.0 * self.error
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn points(throughput: impl Fn(f64) -> f64) -> Vec<(f64, f64)> {
        let clients = (0..10).map(|power| f64::from(1 << power));
        clients.map(|n| (n, throughput(n))).collect()
    }

    fn law(n: f64) -> f64 {
        2_000.0 * n / (1.0 + 0.1 * (n - 1.0) + 0.0001 * n * (n - 1.0))
    }

    fn assert_near(found: f64, expected: f64, share: f64) {
        let off = (found / expected - 1.0).abs();
        assert!(off < share, "{found} is not {expected}");
    }

    #[test]
    fn exact_points_give_back_their_coefficients() {
        let fit = Usl::fit(&points(law)).unwrap();
        assert_near(fit.lambda, 2_000.0, 1e-6);
        assert_near(fit.sigma, 0.1, 1e-6);
        assert_near(fit.kappa, 0.0001, 1e-6);
        assert!(fit.describe(512.0).ends_with("16825/s at 95 clients"));
    }

    #[test]
    fn noise_shows_in_the_error_and_hardly_in_the_curve() {
        let mut noisy = points(law);
        for (point, factor) in noisy.iter_mut().zip([1.05, 0.95].iter().cycle()) {
            point.1 *= factor;
        }
        let fit = Usl::fit(&noisy).unwrap();
        assert_near(fit.error, 0.05, 0.2);
        assert_near(fit.at(100.0), law(100.0), 0.02);
    }

    #[test]
    fn a_curve_that_keeps_rising_has_no_negative_coherency() {
        let fit = Usl::fit(&points(|n| 1_000.0 * n.sqrt())).unwrap();
        assert!(fit.sigma > 0.0 && fit.peak().is_none(), "{fit:?}");
    }

    #[test]
    fn too_few_counts_of_clients_have_no_fit() {
        assert!(Usl::fit(&[(1.0, 5.0), (2.0, 9.0), (4.0, 12.0), (4.0, 13.0)]).is_none());
    }
}
