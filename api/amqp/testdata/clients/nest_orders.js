// A NestJS microservice and its client exchange requests and events. With .ci/restartable, the broker restarts in between.
require('reflect-metadata');
const assert = require('node:assert/strict');
const { execFile } = require('node:child_process');
const { setTimeout: sleep } = require('node:timers/promises');
const { promisify } = require('node:util');
const { Controller, Module } = require('@nestjs/common');
const { NestFactory } = require('@nestjs/core');
const { ClientProxyFactory, Ctx, EventPattern, MessagePattern, Payload, RpcException, Transport } = require('@nestjs/microservices');
const { firstValueFrom, lastValueFrom, of, retry, defer, timeout, toArray } = require('rxjs');

/** @type {Set<number>} */
const paid = new Set();
let acking = true;

/** @param {import('@nestjs/microservices').RmqContext} context */
const ack = (context) => context.getChannelRef().ack(context.getMessage());

class Orders {
  /** @param {number[]} prices @param {import('@nestjs/microservices').RmqContext} context */
  total(prices, context) {
    ack(context);
    if (prices.length === 0) throw new RpcException('the order is empty');
    return of(prices.length, prices.reduce((a, b) => a + b));
  }

  /** @param {number} order @param {import('@nestjs/microservices').RmqContext} context */
  paid(order, context) {
    paid.add(order);
    if (acking) ack(context);
  }
}

// What TypeScript makes of decorators.
for (const [method, pattern] of [['total', MessagePattern({ cmd: 'total' })], ['paid', EventPattern('paid')]]) {
  Payload()(Orders.prototype, method, 0);
  Ctx()(Orders.prototype, method, 1);
  pattern(Orders.prototype, method, Object.getOwnPropertyDescriptor(Orders.prototype, method));
}
Controller()(Orders);
class Shop {}
Module({ controllers: [Orders] })(Shop);

/** @param {number} count */
async function awaitPaid(count) {
  for (let tries = 0; paid.size < count && tries < 1200; tries++) await sleep(50);
  assert.equal(paid.size, count);
}

async function main() {
  const options = {
    urls: [process.env.AMQP_URL], queue: 'nest.orders', queueOptions: { durable: true }, persistent: true, prefetchCount: 10,
    socketOptions: { reconnectTimeInSeconds: 1 },
  };
  const service = await NestFactory.createMicroservice(Shop, { transport: Transport.RMQ, options: { ...options, noAck: false }, logger: ['error'] });
  await service.listen();
  const client = ClientProxyFactory.create({ transport: Transport.RMQ, options });
  /** @param {number[]} prices */
  const total = (prices) => defer(() => client.send({ cmd: 'total' }, prices)).pipe(timeout(20_000), toArray());

  assert.deepEqual(await lastValueFrom(total([1, 2, 3])), [3, 6]);
  await assert.rejects(lastValueFrom(total([])), { message: 'the order is empty' });

  // At the restart, ten events are unacked and ten are ready.
  acking = !process.env.RESTART_BROKER;
  for (let order = 1; order <= 20; order++) await firstValueFrom(client.emit('paid', order), { defaultValue: null });
  if (process.env.RESTART_BROKER) {
    await awaitPaid(10);
    paid.clear();
    acking = true;
    await promisify(execFile)(process.env.RESTART_BROKER);
  }
  await awaitPaid(20);
  assert.deepEqual(await lastValueFrom(total([4, 5]).pipe(retry({ count: 20, delay: 500 }))), [2, 9]); // the client may still be reconnecting

  await client.close();
  await service.close();
}

main().catch((error) => {
  console.error(error);
  process.exit(1);
});
