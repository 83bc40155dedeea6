// Recognizes the objects of database libraries by their members, so that none of these libraries is a dependency.

import type { Adapter, BuiltIn, Database } from '../adapter.js'
import { drizzle, isDrizzle } from './drizzle.js'
import { isKnex, knex } from './knex.js'
import { isKysely, kysely } from './kysely.js'
import { fromClient, fromPool, type Pool } from './node-postgres.js'
import { isPrisma, prisma } from './prisma.js'

export const accepted = 'a database of Drizzle, Kysely, Knex or Prisma, or an Adapter for another library'

/** Returns the adapter for anything but node-postgres. */
export function adaptOrm(given: unknown): BuiltIn | undefined {
  const object = Object(given)
  if (typeof object.share === 'function' && typeof object.execute === 'function') {
    if (!object.inTransaction && !object.transaction) {
      throw new TypeError('An Adapter needs the method transaction, unless inTransaction is true.')
    }
    return object as Adapter
  }
  if (isDrizzle(object)) {
    return drizzle(object)
  }
  if (isKysely(object)) {
    return kysely(object)
  }
  if (isKnex(object)) {
    return knex(object)
  }
  return isPrisma(object) ? prisma(object) : undefined
}

/** Returns the adapter for a database or a transaction, or throws. */
export function adapt(given: unknown): BuiltIn {
  const adapter = adaptOrm(given)
  if (adapter) {
    return adapter
  }
  const database = given as Database
  // Sequelize and TypeORM have a method query too, but it may take another connection for each statement.
  if (typeof database?.query !== 'function' || 'getQueryInterface' in database || 'getRepository' in database) {
    throw new TypeError(`The database must be a Client or a Pool of node-postgres, a transaction or ${accepted}.`)
  }
  return 'totalCount' in database ? fromPool(given as Pool) : fromClient(database)
}
