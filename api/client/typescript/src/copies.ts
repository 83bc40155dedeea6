// A process can have several copies of this package: as an ES module and as CommonJS, or one for each test file of Jest.

/** Makes instanceof accept the instances that another copy's class of this name has made. Subclasses are not affected. */
export function shareClass(type: abstract new (...given: never[]) => object, name: string): void {
  const mark = Symbol.for(`leat-client.${name}`)
  Object.defineProperty(type.prototype, mark, { value: true })
  Object.defineProperty(type, Symbol.hasInstance, {
    value(this: object, value: unknown): boolean {
      return this === type
        ? Object.getPrototypeOf(value ?? 0)?.[mark] === true
        : Function.prototype[Symbol.hasInstance].call(this, value)
    },
  })
}

/**
 * Returns a value that all copies have in common, and creates it the first time.
 *
 * @param host keeps the value. It is an export of a module of Node.js, because Jest gives each test file its own globalThis.
 */
export function shared<T>(host: object, name: string, create: () => T): T {
  const key = Symbol.for(`leat-client.${name}`)
  if (!Object.hasOwn(host, key)) {
    Object.defineProperty(host, key, { value: create() })
  }
  return Reflect.get(host, key)
}
