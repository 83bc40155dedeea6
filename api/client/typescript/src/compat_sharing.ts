// Deals with a wrong guess about constants, for programs that give update no clone function.
//
// A decision gets the supposed constants themselves. If one has changed afterwards, the decision is repeated with a stand-in: a copy
// of what the object was before. That also shows who has changed a field. If the stand-in's changes alike, the decision has, and the
// field is restored. If the stand-in's stays as it was, the application has, and its change remains.

import { clone, isStatic, looksConstant } from './compat_clone.js'
import { stringify } from './json.js'
import { sleep } from './pauses.js'

// How long a decision waits for another one that has one of its objects, in ms.
const waitForUntried = 1000
const waitForChanged = 30_000

export type Warn = (text: string) => void

/** Returns an attempt at a decision, which copies its state before its first await. */
type Prepare<R> = () => Promise<() => R | Promise<R>>

/** A supposed constant that a decision has got. */
interface Loan {
  before: object
  /** Its fields at the decision's first await, if they had changed. They are set aside, so that no other task sees them. */
  early?: object
  /** What further attempts get, once the object has changed. */
  standIn?: object
  settled?: boolean
}

/** The objects that were shared, and whether they have stayed unchanged. */
const unchanged = new WeakMap<object, boolean>()
/** The prototypes of objects that decisions have changed. Their other instances are probably later states. */
const variable = new WeakSet<object>()
/** The objects that may still have a decision's change. */
const spoiled = new WeakSet<object>()
/** The objects with which a decision has ended. Until then, other decisions wait a moment, so that changes have one author. */
const tried = new WeakSet<object>()
const borrowers = new WeakMap<object, Set<Sharing>>()
/** The fields that static members had at their last loan. */
const lastSeen = new WeakMap<object, object>()
/** For the state of a snapshot, the fields that its other shared parts had at its version. */
const records = new WeakMap<object, { version: string; parts: Map<object, object> }>()

/** Copies the states of one decision, except for their constants. */
export class Sharing {
  /** The parts that have changed since they were recorded. */
  readonly drifted = new Set<object>()
  private readonly loans = new Map<object, Loan>()
  /** Another decision that has yet to find out who has changed a part. */
  private blocker?: Sharing
  private waitingSince?: number

  /**
   * @param recorded is the record of a snapshot. Without one, only static members count as constants.
   * @param asRecorded gives drifted parts their recorded fields in the copy.
   */
  constructor(
    private readonly warn?: Warn,
    private readonly recorded?: Map<object, object>,
    private readonly asRecorded = false,
  ) {}

  /** Makes attempts until one has changed no shared object, and returns its result. */
  async decide<R>(prepare: Prepare<R>): Promise<R> {
    for (;;) {
      const outcome = this.repeat(prepare)
      await outcome.catch(() => {})
      if (!this.blocker || this.waited() > waitForChanged) {
        return outcome
      }
      await sleep(10)
      this.blocker = undefined
    }
  }

  /** Returns a copy for the decision. A template itself is never a constant. */
  copy<T>(value: T, template = false): T {
    let unusable: object | undefined
    const { copy } = clone(value, (part) => {
      if (!this.loans.has(part)) {
        this.blocker ??= [...(borrowers.get(part) ?? [])].find(
          (other) => differs(part, other.loans.get(part)?.before) || (!tried.has(part) && this.waited() < waitForUntried),
        )
      }
      unusable ??= this.blocker || spoiled.has(part) ? part : undefined
      return unusable || (template && part === value) ? undefined : this.lend(part)
    })
    if (unusable) {
      throw refusal(unusable)
    }
    return copy
  }

  /** Returns a copy that the decision does not get, and whether it shares constants. */
  keep<T>(value: T): { copy: T; whole: boolean; shares: boolean } {
    const shared: object[] = []
    const kept = clone(value, (part) => ((spoiled.has(part) || this.isConstant(part)) && shared.push(part) ? part : undefined))
    const unusable = shared.find((part) => spoiled.has(part))
    if (unusable) {
      throw refusal(unusable)
    }
    return { ...kept, shares: shared.length > 0 }
  }

  private waited(): number {
    this.waitingSince ??= performance.now()
    return performance.now() - this.waitingSince
  }

  private isConstant(part: object): boolean {
    if (!looksConstant(part) || unchanged.get(part) === false) {
      return false
    }
    return isStatic(part) || (!!this.recorded && (unchanged.has(part) || !variable.has(Object.getPrototypeOf(part))))
  }

  private lend(part: object): object | undefined {
    const loan = this.loans.get(part)
    if (loan) {
      loan.standIn &&= instanceWith(part, loan.before)
      return loan.standIn ?? part
    }
    const recorded = this.recorded?.get(part)
    if (recorded && differs(part, recorded)) {
      this.drifted.add(part)
      unchanged.set(part, false)
      return this.asRecorded ? instanceWith(part, recorded) : undefined
    }
    if (!this.isConstant(part)) {
      return undefined
    }
    const before = { ...part }
    if (differs(part, lastSeen.get(part))) {
      this.warn?.(complaint(part))
    }
    ;(isStatic(part) ? lastSeen : this.recorded)?.set(part, before)
    unchanged.set(part, true)
    this.loans.set(part, { before })
    borrowers.set(part, (borrowers.get(part) ?? new Set<Sharing>()).add(this))
    return part
  }

  private async repeat<R>(prepare: Prepare<R>): Promise<R> {
    try {
      for (;;) {
        const attempt = await prepare()
        this.recall() // other tasks have run meanwhile
        const outcome = (async () => attempt())()
        const disturbed = [...this.loans].filter(([part, loan]) => setAside(part, loan))
        await outcome.catch(() => {})
        if (this.recall()) {
          continue
        }
        this.settle()
        if (disturbed.length === 0) {
          return await outcome
        }
      }
    } finally {
      for (const part of this.loans.keys()) {
        borrowers.get(part)?.delete(this)
        tried.add(part)
      }
      this.loans.clear()
    }
  }

  /** Gives stand-ins to the objects that have changed, and returns whether there were any. */
  private recall(): boolean {
    const changed = [...this.loans].filter(
      ([part, loan]) => !loan.standIn && (differs(part, loan.before) || !unchanged.get(part)),
    )
    for (const [part, loan] of changed) {
      unchanged.set(part, false)
      loan.standIn = loan.before
    }
    return changed.length > 0
  }

  /** Restores the fields that the decision has changed. Throws if its changes cannot be told from those of others. */
  private settle(): void {
    for (const [part, loan] of this.loans) {
      const { before, standIn, settled } = loan
      if (!standIn || settled) {
        continue
      }
      loan.settled = true
      const own = changes(standIn, before)
      if (own.length > 0) {
        variable.add(Object.getPrototypeOf(part))
      }
      const leaked = changes(part, before).filter((name) => own.includes(name))
      if (leaked.every((name) => alike(Reflect.get(part, name), Reflect.get(standIn, name)))) {
        assign(part, before, leaked)
        this.recorded?.delete(part)
      } else {
        spoiled.add(part)
      }
    }
    const unclear = [...this.loans.keys()].find((part) => spoiled.has(part))
    if (unclear) {
      throw refusal(unclear)
    }
  }
}

/** Takes back what an attempt has changed before its first await. Returns whether that makes the attempt's result useless. */
function setAside(part: object, loan: Loan): boolean {
  const { before, standIn, early, settled } = loan
  if (!standIn && differs(part, before)) {
    loan.early = { ...part }
    unchanged.set(part, false)
    assign(part, before, changes(part, before))
    return true
  }
  if (!standIn || !early || settled) {
    return false
  }
  const [own, later] = [changes(standIn, before), changes(part, before)]
  // What the stand-in lacks was not changed through the state, and so has to stay.
  assign(
    part,
    early,
    changes(early, before).filter((name) => !own.includes(name) && !later.includes(name)),
  )
  if (!later.some((name) => own.includes(name))) {
    return false
  }
  assign(standIn, before, own) // as for the object itself, so that their later changes can be compared
  return true
}

/**
 * Decides on the default copy of a snapshot. If a shared part has changed since an earlier update, and the version has not, the
 * program has changed either its snapshot or what it took for its own copy. Then only what is right in both cases is stored.
 */
export async function withDefaultCopy<T, R>(snapshot: T, use: (copy: T) => R | Promise<R>, warn?: Warn): Promise<R> {
  const { state, version: number, basis } = Object(snapshot)
  const [known, version] = [records.get(state), `${number}/${basis}`]
  const parts = known?.version === version ? known.parts : new Map<object, object>()
  records.set(Object(state), { version, parts })
  const decide = (sharing: Sharing) => sharing.decide(async () => () => use(sharing.copy(snapshot)))
  const sharing = new Sharing(warn, parts)
  const outcome = decide(sharing)
  const onCurrent = await outcome.catch(() => [])
  const [drifted] = sharing.drifted
  if (!drifted) {
    return outcome
  }
  warn?.(complaint(drifted))
  const repeated = decide(new Sharing(warn, parts, true))
  const onRecorded = await repeated.catch(() => [])
  // A whole state has only one right value at a version, so a refusal on that value stands.
  if (alike(onRecorded, onCurrent) || (drifted === state && alike(onRecorded, []))) {
    return repeated
  }
  throw refusal(drifted)
}

function complaint(part: object): string {
  const remedy = 'Give update the option clone, or its EntityCache makeInitial and clone, to copy the state yourself.'
  return `An instance of ${part.constructor?.name} in the state was shared as a constant, but has changed. ${remedy}`
}

function refusal(part: object): TypeError {
  return new TypeError(`Nothing was stored. ${complaint(part)}`)
}

function changes(part: object, before: object): PropertyKey[] {
  return Reflect.ownKeys({ ...part, ...before }).filter((name) => !Object.is(Reflect.get(part, name), Reflect.get(before, name)))
}

function differs(part: object, before?: object): boolean {
  return !!before && changes(part, before).length > 0
}

function assign(part: object, from: object, names: PropertyKey[]): void {
  for (const name of names) {
    Object.hasOwn(from, name) ? Reflect.set(part, name, Reflect.get(from, name)) : Reflect.deleteProperty(part, name)
  }
}

function instanceWith(like: object, fields: object): object {
  return Object.setPrototypeOf({ ...fields }, Object.getPrototypeOf(like))
}

function alike(a: unknown, b: unknown): boolean {
  try {
    return Object.is(a, b) || stringify(a) === stringify(b)
  } catch {
    return false // JSON cannot represent one of them
  }
}
