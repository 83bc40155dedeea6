import { z } from 'zod'

const v1 = z.object({ type: z.literal('OrderPlaced.v1'), order: z.string(), euros: z.int().positive() })
const v2 = z.object({ type: z.literal('OrderPlaced.v2'), order: z.string(), cents: z.int().positive() })

export type OrderPlaced = z.infer<typeof v2>

/** The stream keeps its old events, and version 1 had whole euros. */
export const OrderPlaced = z.discriminatedUnion('type', [
  v1.transform(({ order, euros }): OrderPlaced => ({ type: 'OrderPlaced.v2', order, cents: euros * 100 })),
  v2,
])
