// The base class of the objects that this library returns to applications.

/** The custom tag stops Vue from wrapping these objects in proxies, which would break private fields. */
export class Handle {
  /** @internal */
  get [Symbol.toStringTag](): string {
    return "Phalanx";
  }
}
