// Only compiled: a handler gets Prisma's type of transaction.

import type { PrismaClient } from '@prisma/client'
import type { Client, Inbox, StreamMessage } from '../../api/client/typescript/dist/index.js'

export async function shop(client: Client, inbox: Inbox, prisma: PrismaClient): Promise<void> {
  await inbox.once(prisma, 'order-1', async (tx) => {
    await client.publishTx(tx, 'orders', await tx.order.create({ data: { id: 1 } }))
    await inbox.once(tx, 'order-2', (inner) => inner.order.count())
    // @ts-expect-error: a transaction has no such method
    await tx.$connect()
  })
  await client.project('orders', 'p', (tx, { payload }: StreamMessage<number>) => tx.order.create({ data: { id: payload } }), {
    pool: prisma,
  })
}
