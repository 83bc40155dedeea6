-- One portion of the history, which fills a partition of the log. :n counts the portions. Each paragraph is a
-- transaction. The JSON objects describe a moment, about which the tour asks later.
select leat.publish_batch('orders', array_agg(json_build_object('order', format('%s-%s', :n, i), 'note', repeat('x', case i when 1 then 5000 else 200 end))::text),
    array_agg(format('order-%s-%s', :n, i)))
from generate_series(1, 1000) i
group by (i - 1) / 100;
select leat.nack('orders', array(select receipt from leat.poll('orders', 100, consumer => 'picky')), 'retry', '0', repeat('out of stock. ', 14));
select leat.ack('orders', array(select receipt from leat.poll('orders', 100, consumer => 'worker-' || i))) from generate_series(1, 10) i;

select leat.publish_batch(c, array['1', '2'], array['a', 'b']) from unnest(array['waiting', 'accounts']) c;

-- Five orders, each with an invoice and a mail. At the moment, they all wait.
with orders as (
    select i, leat.publish('orders', '{}', format('customer-%s-%s', :n, i), dedup_id => format('dedup-%s-%s', :n, i)) as id from generate_series(1, 5) i
), invoices as (
    select o.id as cause, leat.publish('invoices', '{}', format('customer-%s-%s', :n, o.i), caused_by => array[o.id]) as id from orders o
), mails as (
    select i.cause as order_id, i.id as invoice, leat.publish('mails', '{}', caused_by => array[i.id]) as id from invoices i
)
select json_build_object('thenPortion', :n, 'thenOrder', min(order_id), 'thenLastOrder', max(order_id), 'thenInvoice', min(invoice), 'thenMail', min(id), 'then', max(id)) from mails;
select json_build_object('thenTime', to_char(clock_timestamp() at time zone 'UTC', 'YYYY-MM-DD"T"HH24:MI:SS.US"Z"'));

select leat.ack(q, array(select receipt from leat.poll(q, 1000))) from unnest(array['orders', 'invoices']) q;
select json_build_object('thenAcked', last_value) from leat.position_seq;

-- Time passes, and the partition ends. The last paragraph does the work of autovacuum.
select nextval('public.tour_clock');
select setval('leat.position_seq', p.high - 1)
from leat.position_seq s, leat_core.open_partitions() p
where s.last_value >= p.low and s.last_value < p.high;

vacuum leat.queue_runs, leat.lanes
