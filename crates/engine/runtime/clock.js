// Controls whether the running module function may read the clock and use time zones. Only `api: 2` modules use this.

/**
 * Epoch milliseconds, or `null` where the clock is forbidden. It is 0 while a module loads, unless `setLoadTime` is called.
 * @type {number | null}
 */
let time = 0;
let hasZones = true;
let readings = 0;
/**
 * The error from a forbidden use of the clock or of time zones. A library may swallow it, so `withClock` rethrows it.
 * @type {Error | undefined}
 */
let refusal;

/** @param {number} at The time that the module's top level sees. */
export function setLoadTime(at) {
  time = at;
}

/**
 * Runs a function with the clock set to `at`. `null` forbids the clock, and by default time zones too.
 * @template T
 * @param {number | null} at
 * @param {() => T} action
 * @returns {T}
 */
export function withClock(at, action, allowsZones = at !== null) {
  const outerTime = time;
  const outerHasZones = hasZones;
  const outerRefusal = refusal;
  time = at;
  hasZones = allowsZones;
  refusal = /** @type {Error | undefined} */ (undefined);
  try {
    const result = action();
    if (refusal) throw refusal;
    return result;
  } catch (error) {
    throw refusal ?? error;
  } finally {
    time = outerTime;
    hasZones = outerHasZones;
    refusal = outerRefusal;
  }
}

/**
 * Runs a function that may read the clock. Where reading it is otherwise forbidden, the clock shows the Unix epoch.
 * @template T
 * @param {() => T} action
 */
export function withAnyClock(action) {
  return time === null ? withClock(0, action) : action();
}

export function now() {
  if (time === null) throw refuseClock();
  readings++;
  return time;
}

/** How often the time has been read. */
export function clockReadings() {
  return readings;
}

/**
 * Calls `action` with the current time. If reading the clock is forbidden, `action` gets 0 instead, and the enclosing
 * `withClock` throws the error when it ends.
 * @template T
 * @param {(time: number) => T} action
 */
export function withNow(action) {
  if (time === null) refuseClock();
  return withAnyClock(() => action(now()));
}

export function checkZones() {
  if (!hasZones) throw refuse("time zones are not available here, because their rules change and a replay or retry must give the same result");
}

function refuseClock() {
  return refuse("the current time is not available here, because a replay or retry must give the same result");
}

/** @param {string} why */
function refuse(why) {
  return (refusal ??= new TypeError(`${why}; compute the value in \`decide\`, and store it in the event`));
}
