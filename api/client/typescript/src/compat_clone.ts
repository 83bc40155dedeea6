// The default copies of states, for programs that give update no clone function. structuredClone would drop their classes, and
// refuse their functions. Release 1.7.0 has documented the guess about constants, so it stays as it is.

/**
 * Returns a deep copy of a value, and whether it is whole. If not, it shares the parts that cannot be copied.
 *
 * @param replace may return what the copy has in place of a part.
 */
export function clone<T>(value: T, replace?: (part: object) => object | undefined): { copy: T; whole: boolean } {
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
    const replacement = replace?.(given)
    if (replacement) {
      copies.set(given, replacement)
      return replacement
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

/** Whether a value is an instance of a class, has only primitives as fields, and has no method that assigns to one. */
export function looksConstant(value: object): boolean {
  const prototype: object | null = Object.getPrototypeOf(value)
  if (!prototype || !Object.getPrototypeOf(prototype) || kindOf(value) !== 'Object' || assigns(prototype)) {
    return false
  }
  const fields = Reflect.ownKeys(value).map((name) => Object.getOwnPropertyDescriptor(value, name) as PropertyDescriptor)
  return fields.every((field) => field.enumerable && 'value' in field && Object(field.value) !== field.value)
}

export function isStatic(instance: object): boolean {
  return Object.values(Object(instance.constructor)).includes(instance)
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

/** Whether a class has private fields, or passes this to a function, as the compiled form of a private field does. */
const hasPrivateFields = searchingMethods(/\.#|(?<!\b(Object|JSON)\.\w+)\(this[,)]/, true) // not Object.assign(this, fields)

const assigns = searchingMethods(/this\.[\w$]+\s*([-+*/%|&?]*=(?!=)|\+\+|--)|(\+\+|--)this\.|assign\(this/, false)

/** Returns a function that says whether the source of a class or its ancestors matches a pattern. */
function searchingMethods(pattern: RegExp, withConstructor: boolean): (prototype: object | null) => boolean {
  const known = new WeakMap<object, boolean>()
  return function search(prototype): boolean {
    if (prototype && !known.has(prototype)) {
      const members = Object.entries(Object.getOwnPropertyDescriptors(prototype))
        .filter(([name]) => withConstructor || name !== 'constructor')
        .flatMap(([, { value, get, set }]) => [value, get, set])
      const source = members.map((member) => (typeof member === 'function' ? Function.prototype.toString.call(member) : ''))
      known.set(prototype, pattern.test(source.join()) || search(Object.getPrototypeOf(prototype)))
    }
    return !!prototype && known.get(prototype) === true
  }
}
