-- For the client's tables. src/schema.ts leaves it out, so that Drizzle does not manage it.
CREATE SCHEMA IF NOT EXISTS "messaging";
--> statement-breakpoint
CREATE TABLE "customers" (
	"name" text PRIMARY KEY NOT NULL,
	"orders" integer NOT NULL,
	"cents" integer NOT NULL
);
--> statement-breakpoint
CREATE TABLE "invoices" (
	"id" serial PRIMARY KEY NOT NULL,
	"order_id" text NOT NULL,
	"cents" integer NOT NULL
);
