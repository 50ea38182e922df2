// The tutorial's shop: it sells lamps, ships them through a queue, finds orders by city, and forgets a customer.
// Run it while a node is up: node shop.mts http://127.0.0.1:7400 [LAMPS]

import { type Change, Client } from "starling-client";

const CUSTOMERS = [["ada", "Oslo"], ["bob", "Oslo"], ["cy", "Rome"], ["di", "Lima"]];
const lamps = Number(process.argv[3] ?? 40);

const client = new Client(process.argv[2], { strictIds: true });
const products = await client.createKeyspace("shop-products", { conditionalOnly: true });
const orders = await client.createKeyspace("shop-orders", { conditionalOnly: true });

async function sell(number: number, [customer, city]: string[]): Promise<void> {
  await products.update("lamp", { add: { stock: -1 }, min: { stock: 0 } });
  await orders.append(`${customer}/${number}`, [{ product: "lamp", city }], { ifAbsent: true });
}

async function ship(order: Change): Promise<void> {
  if (order.action !== "put") return;
  // After a crash a job may come again. Under the same id, it still counts once.
  await products.update(order.json<{ product: string }>().product, { add: { shipped: 1 }, requestId: order.id });
}

async function work(): Promise<void> {
  for await (const job of shipping) {
    await job.run(ship); // done when it returns; retried later if it throws
  }
}

async function ordersIn(city: string): Promise<string[]> {
  const keys = [];
  for await (const order of orders.query("by-city", { equalTo: city })) keys.push(order.key);
  return keys;
}

await orders.createIndex("by-city", "city");
await products.update("lamp", { add: { stock: lamps } });
const shipping = orders.queue("shop-shipping");
await shipping.create({ leaseMs: 3000 });
const workers = Promise.all([work(), work()]);
for (let number = 0; number < lamps; number++) await sell(number, CUSTOMERS[number % CUSTOMERS.length]);
await shipping.run(ship, { concurrency: 4, untilEmpty: true });
shipping.stop();
await workers;

for await (const product of products.scan()) console.log(product.text);
console.log(`${(await ordersIn("Oslo")).length} orders in Oslo`);
await orders.erasePrefix("ada/");
console.log(`${(await ordersIn("Oslo")).length} without Ada's`);
for (const { name } of [products, orders]) await client.dropKeyspace(name);
