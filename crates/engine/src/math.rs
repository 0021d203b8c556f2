//! Makes `Math` and `**` give the same digits on every machine, from the second runtime on.
//!
//! QuickJS calls the C library, which picks its algorithms by processor and changes them between releases. Versions of
//! the first runtime keep that library, because their histories were computed with it.

use std::cell::Cell;

use rquickjs::convert::Coerced;
use rquickjs::function::{Opt, Rest};
use rquickjs::{Ctx, Function, Object, Result};

type Unary = fn(f64) -> f64;

/// The functions of one number whose results IEEE 754 does not fix.
const UNARY: [(&str, Unary); 19] = [
    ("acos", libm::acos),
    ("acosh", libm::acosh),
    ("asin", libm::asin),
    ("asinh", libm::asinh),
    ("atan", libm::atan),
    ("atanh", libm::atanh),
    ("cbrt", libm::cbrt),
    ("cos", libm::cos),
    ("cosh", libm::cosh),
    ("exp", libm::exp),
    ("expm1", libm::expm1),
    ("log", libm::log),
    ("log10", libm::log10),
    ("log1p", libm::log1p),
    ("log2", libm::log2),
    ("sin", libm::sin),
    ("sinh", libm::sinh),
    ("tan", libm::tan),
    ("tanh", libm::tanh),
];

thread_local! {
    /// Whether this thread is running a module whose powers are portable.
    static IS_PORTABLE: Cell<bool> = const { Cell::new(false) };
}

/// Chooses how this thread computes `**` and `Math.pow`.
pub(crate) fn select(runtime: u8) {
    IS_PORTABLE.set(runtime > 1);
}

/// Replaces the other functions of `Math`.
pub(crate) fn install(ctx: &Ctx<'_>, runtime: u8) -> Result<()> {
    if runtime == 1 {
        return Ok(());
    }
    let math: Object<'_> = ctx.globals().get("Math")?;
    let set = |name: &str, length, function| {
        math.set(
            name,
            Function::with_name(function, name)?.with_length(length)?,
        )
    };
    for (name, function) in UNARY {
        let call = move |x| function(number(x));
        set(name, 1, Function::new(ctx.clone(), call)?)?;
    }
    let atan2 = |y, x| libm::atan2(number(y), number(x));
    set("atan2", 2, Function::new(ctx.clone(), atan2)?)?;
    let hypot = |sides: Rest<Coerced<f64>>| sides.iter().map(|it| it.0).fold(0.0, libm::hypot);
    set("hypot", 2, Function::new(ctx.clone(), hypot)?)
}

fn number(argument: Opt<Coerced<f64>>) -> f64 {
    argument.0.map_or(f64::NAN, |it| it.0)
}

/// Takes the place of the C library's `pow` in the whole program, since no script can replace an operator. All callers
/// but the modules of later runtimes get the library's result.
#[cfg(target_env = "gnu")]
#[expect(unsafe_code, reason = "QuickJS computes `**` with this symbol")]
// SAFETY: the signature is that of the C library's function.
#[unsafe(no_mangle)]
extern "C" fn pow(base: f64, exponent: f64) -> f64 {
    unsafe extern "C" {
        /// Another name of the library's `pow`.
        safe fn powf64(base: f64, exponent: f64) -> f64;
    }
    match IS_PORTABLE.get() {
        true => libm::pow(base, exponent),
        false => powf64(base, exponent),
    }
}
