// A sort that makes the same comparisons as V8, in the same order. The language does not define the result for an
// inconsistent comparator, such as `(a, b) => a > b ? -1 : 1` with equal items, and libraries rely on V8's result.
//
// Invariant: no comparison may be added, dropped or reordered, or replaying stored events could give different states.

/** @typedef {(one: any, other: any) => boolean} Less */
/** @typedef {{items: unknown[], low: number, high: number, wins: number}} Side The unmerged part of a sorted run. */

/** A merge stays in galloping mode (exponential search) while either run supplies this many items in a row. */
const MIN_GALLOP = 7;

/**
 * `Array.prototype.sort` with a comparator: `undefined` sorts after the values, and holes last.
 * @param {any} array
 * @param {(one: any, other: any) => number} compare
 */
export function sortArray(array, compare) {
  const { length } = array;
  const items = [];
  let present = 0;
  if (length < 2) return array;
  for (let at = 0; at < length; at++) {
    if (!(at in array)) continue;
    present++;
    if (array[at] !== undefined) items.push(array[at]);
  }
  new TimSort(items, (one, other) => +compare(one, other) < 0).sort();
  for (let at = 0; at < present; at++) array[at] = items[at];
  for (let at = present; at < length; at++) delete array[at];
  return array;
}

/**
 * Typed arrays get a plain merge sort.
 * @param {any} array
 * @param {(one: any, other: any) => number} compare
 */
export function sortTypedArray(array, compare) {
  if (array.length < 2) return array;
  const left = sortTypedArray(array.slice(0, array.length >> 1), compare);
  const right = sortTypedArray(array.slice(left.length), compare);
  for (let at = 0, l = 0, r = 0; at < array.length; at++) {
    const takesRight = l === left.length || (r < right.length && +compare(left[l], right[r]) > 0);
    array[at] = takesRight ? right[r++] : left[l++];
  }
  return array;
}

/** Finds ordered runs, extends short ones by insertion, and merges neighbours of similar length. */
class TimSort {
  /** The boundaries of the unmerged runs. */
  #edges = [0];
  /** A merge starts galloping after this many consecutive items from one run. */
  #threshold = MIN_GALLOP;

  /**
   * @param {unknown[]} items
   * @param {Less} less
   */
  constructor(items, less) {
    this.items = items;
    this.less = less;
  }

  sort() {
    const { length } = this.items;
    let runs = 1;
    while (length >= 64 * runs) runs *= 2;
    for (let start = 0; start < length; ) {
      const minEnd = Math.min(start + Math.ceil(length / runs), length);
      let end = this.#naturalRun(start);
      while (end < minEnd) this.#insert(start, end++);
      this.#edges.push(end);
      this.#collapse(false);
      start = end;
    }
    this.#collapse(true);
  }

  /**
   * Finds the ascending or descending run that begins at `start`, and returns its end. Reverses a descending run.
   * @param {number} start
   */
  #naturalRun(start) {
    const { items, less } = this;
    if (start + 1 === items.length) return items.length;
    const descends = less(items[start + 1], items[start]);
    let end = start + 2;
    while (end < items.length && less(items[end], items[end - 1]) === descends) end++;
    if (descends) items.slice(start, end).forEach((item, at) => (items[end - 1 - at] = item));
    return end;
  }

  /**
   * Inserts the item at index `from` into the sorted run that extends from `start` up to that index.
   * @param {number} start
   * @param {number} from
   */
  #insert(start, from) {
    const { items, less } = this;
    const item = items[from];
    const to = bisect(items, start, from, (it) => !less(item, it));
    items.copyWithin(to + 1, to, from);
    items[to] = item;
  }

  /**
   * Merges until each run is longer than the next two together, or until one is left.
   * @param {boolean} isFinal
   */
  #collapse(isFinal) {
    const edges = this.#edges;
    // A run that does not exist has the length NaN, for which no comparison holds.
    const length = (/** @type {number} */ back) => Number(edges.at(-back)) - Number(edges.at(-back - 1));
    while (edges.length > 2) {
      const isDue = isFinal || length(2) <= length(1) || length(3) <= length(2) + length(1) || length(4) <= length(3) + length(2);
      if (!isDue) return;
      const at = edges.length - (length(3) < length(1) ? 3 : 2);
      this.#merge(Number(edges[at - 1]), Number(edges[at]), Number(edges[at + 1]));
      edges.splice(at, 1);
    }
  }

  /**
   * Merges two adjacent runs, skipping the items at either end that are already in place. Merges forward if the left
   * run is no longer than the right one, and backward otherwise.
   * @param {number} start
   * @param {number} middle
   * @param {number} end
   */
  #merge(start, middle, end) {
    const { items, less } = this;
    start = gallop({ items, low: start, high: middle }, true, (it) => !less(items[middle], it));
    if (start === middle) return;
    end = gallop({ items, low: middle, high: end }, false, (it) => less(it, items[middle - 1]));
    if (end === middle) return;

    const [left, right] = [sideOf(items.slice(start, middle)), sideOf(items.slice(middle, end))];
    const isForward = left.high <= right.high;
    const [short, long] = isForward ? [left, right] : [right, left];
    let to = isForward ? start : end;
    const next = (/** @type {Side} */ side) => side.items[isForward ? side.low : side.high - 1];
    /** @type {(side: Side, count: number) => boolean} Returns whether anything is left to compare. */
    const take = (side, count) => {
      while (count-- > 0) {
        if (isForward) items[to++] = side.items[side.low++];
        else items[--to] = side.items[--side.high];
      }
      // The shorter run's final item needs no comparison: after the trimming above, it is always merged last.
      return short.high - short.low > 1 && long.high > long.low;
    };
    /** @type {(side: Side, other: Side, isBefore: (item: unknown) => boolean) => boolean} */
    const leap = (side, other, isBefore) => {
      const edge = gallop(side, isForward, isBefore);
      side.wins = isForward ? edge - side.low : side.high - edge;
      return take(side, side.wins) && take(other, 1);
    };

    let goesOn = take(long, 1);
    while (goesOn) {
      const winner = less(next(right), next(left)) === isForward ? right : left;
      (winner === left ? right : left).wins = 0;
      goesOn = take(winner, 1);
      if (!goesOn || ++winner.wins < this.#threshold) continue;
      this.#threshold++;
      do {
        this.#threshold = Math.max(1, this.#threshold - 1);
        goesOn = leap(left, right, (it) => !less(next(right), it)) && leap(right, left, (it) => less(it, next(left)));
      } while (goesOn && Math.max(left.wins, right.wins) >= MIN_GALLOP);
      if (goesOn) this.#threshold++;
      left.wins = right.wins = 0;
    }
    take(long, long.high - long.low);
    take(short, short.high - short.low);
  }
}

/**
 * @param {unknown[]} items
 * @returns {Side}
 */
function sideOf(items) {
  return { items, low: 0, high: items.length, wins: 0 };
}

/**
 * Like `bisect`, but first narrows the range by probes that are 0, 1, 3, 7, ... items from one end.
 * @param {Omit<Side, "wins">} range
 * @param {boolean} isForward
 * @param {(item: unknown) => boolean} isBefore
 */
function gallop({ items, low, high }, isForward, isBefore) {
  for (let at = isForward ? low : high - 1, step = isForward ? 1 : -1; at >= low && at < high; at += step, step *= 2) {
    if (isBefore(items[at])) low = at + 1;
    else high = at;
  }
  return bisect(items, low, high, isBefore);
}

/**
 * The first index in the range for which `isBefore` is false.
 * @param {unknown[]} items
 * @param {number} low
 * @param {number} high
 * @param {(item: unknown) => boolean} isBefore
 */
function bisect(items, low, high, isBefore) {
  while (low < high) {
    const middle = (low + high) >>> 1;
    if (isBefore(items[middle])) low = middle + 1;
    else high = middle;
  }
  return low;
}
