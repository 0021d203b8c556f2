// The base of the objects that an application holds.

/** The custom tag stops Vue from wrapping these objects in proxies, which would break private fields. */
export class Handle {
  /** @internal */
  get [Symbol.toStringTag](): string {
    return "Phalanx";
  }
}
