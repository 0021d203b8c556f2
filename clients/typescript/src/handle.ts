// The base of the objects that an application holds.

/** Private fields cannot be reached through a proxy. Vue makes none of an object that has a tag of its own. */
export class Handle {
  /** @internal */
  get [Symbol.toStringTag](): string {
    return "Phalanx";
  }
}
