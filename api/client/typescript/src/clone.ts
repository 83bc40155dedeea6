// Deep copies of an application's states. structuredClone would drop their classes, and refuse their functions.

/** Returns a deep copy of a value, and whether it is whole. If not, it shares the parts that cannot be copied. */
export function clone<T>(value: T): { copy: T; whole: boolean } {
  const copies = new Map<object, unknown>()
  let whole = true
  const copyOf = (given: unknown): unknown => {
    if (typeof given !== 'object' || !given) {
      whole &&= typeof given !== 'function' // its closure may have a part of the state
      return given
    }
    if (copies.has(given)) {
      return copies.get(given)
    }
    const empty = emptyLike(given)
    if (!empty) {
      const own = (given as { clone?: unknown }).clone
      whole &&= typeof own === 'function'
      copies.set(given, typeof own === 'function' ? own.call(given) : given)
      return copies.get(given)
    }
    copies.set(given, empty)
    if (kindOf(given) === 'Map') {
      for (const [key, member] of given as Map<unknown, unknown>) {
        Map.prototype.set.call(empty, copyOf(key), copyOf(member))
      }
    } else if (kindOf(given) === 'Set') {
      for (const member of given as Set<unknown>) {
        Set.prototype.add.call(empty, copyOf(member))
      }
    }
    // A constant stays the same object, because the application may compare it by identity.
    let constant = Object.isFrozen(given) && ['Object', 'Array'].includes(kindOf(given))
    for (const name of ArrayBuffer.isView(given) ? [] : Reflect.ownKeys(given)) {
      const property = Object.getOwnPropertyDescriptor(given, name) as PropertyDescriptor
      const member = copyOf(property.get ?? property.value)
      constant &&= member === property.value
      if (property.writable && property.enumerable && !(name in empty)) {
        Reflect.set(empty, name, member) // avoids the slow defineProperty
      } else {
        Object.defineProperty(empty, name, 'value' in property ? { ...property, value: member } : property)
      }
    }
    copies.set(given, constant ? given : empty)
    return copies.get(given)
  }
  try {
    return { copy: copyOf(value) as T, whole }
  } catch {
    return { copy: value, whole: false } // it is nested too deeply, or its own clone has failed
  }
}

function kindOf(value: object): string {
  return Object.prototype.toString.call(value).slice(8, -1)
}

/** Returns an object of the same class that still lacks the members, unless the value has content that cannot be reached. */
function emptyLike(value: object): object | undefined {
  const prototype: object | null = Object.getPrototypeOf(value)
  const kind = kindOf(value)
  let empty: object | undefined
  if (kind === 'Date' || kind === 'RegExp' || kind === 'ArrayBuffer') {
    empty = structuredClone(value)
  } else if (ArrayBuffer.isView(value)) {
    return kind === 'DataView' ? undefined : Object.getPrototypeOf(Uint8Array.prototype).slice.call(value)
  } else {
    empty = kind === 'Array' ? [] : kind === 'Map' ? new Map() : kind === 'Set' ? new Set() : kind === 'Object' ? {} : undefined
  }
  // The functions that an instance owns are bound to it, and not to its copy. So is the clone of a plain object.
  const isInstance = kind !== 'Array' && prototype && Object.getPrototypeOf(prototype)
  const owned = isInstance ? Reflect.ownKeys(value) : ['clone']
  const hidden =
    owned.some((name) => typeof Object.getOwnPropertyDescriptor(value, name)?.value === 'function') || hasPrivateFields(prototype)
  return empty && !hidden ? Object.setPrototypeOf(empty, prototype) : undefined
}

const privacy = new WeakMap<object, boolean>()

/** Whether a class has private fields, or passes this to a function, as the compiled form of a private field does. */
function hasPrivateFields(prototype: object | null): boolean {
  if (!prototype) {
    return false
  }
  if (!privacy.has(prototype)) {
    const members = Object.values(Object.getOwnPropertyDescriptors(prototype)).flatMap(({ value, get, set }) => [value, get, set])
    const source = members.map((member) => (typeof member === 'function' ? Function.prototype.toString.call(member) : ''))
    const calls = source.join().replace(/\b(Object|JSON)\.\w+\(this/g, '') // such as Object.assign(this, fields)
    privacy.set(prototype, /\.#|\(this[,)]/.test(calls) || hasPrivateFields(Object.getPrototypeOf(prototype)))
  }
  return privacy.get(prototype) === true
}
