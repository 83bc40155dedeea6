// The types of the HTTP API, as /openapi.json has them (npm run types).

import type { components, paths } from './openapi.js'

export type Schemas = components['schemas']

/** The response to a publish. */
export type Published = Schemas['Published']

export type Method = 'get' | 'put' | 'post' | 'patch' | 'delete'

/** The paths that have an operation with this method. */
export type PathOf<M extends Method> = { [P in keyof paths]: paths[P][M] extends { responses: unknown } ? P : never }[keyof paths]

type Json<C> = C extends { content: { 'application/json': infer J } } ? J : undefined

/** What an operation takes: the parts of the path, the query and the body. */
export type Input<P extends PathOf<M>, M extends Method> = paths[P][M] extends infer O
  ? (O extends { parameters: { path: infer X } } ? { path: X } : { path?: undefined }) &
      (O extends { parameters: { query?: infer Q } } ? { query?: Q } : { query?: undefined }) &
      (O extends { requestBody: infer B }
        ? { body: Json<B> }
        : O extends { requestBody?: infer B }
          ? { body?: Json<NonNullable<B>> }
          : { body?: undefined })
  : never

/** The response type of an operation. */
export type Output<P extends PathOf<M>, M extends Method> = paths[P][M] extends { responses: infer R }
  ? R extends { 200: infer A }
    ? Json<A>
    : R extends { 201: infer A }
      ? Json<A>
      : undefined
  : never
