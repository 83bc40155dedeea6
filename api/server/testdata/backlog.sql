-- One portion of the backlog: messages with keys of their own that are dead, in flight, delayed and ready. :n counts the portions.
select leat.publish_batch(q, array_fill('x'::text, array[100]), array(select format('dead-%s-%s', :n, i) from generate_series(1, 100) i))
from unnest(array['busy', 'busy-fifo', 'busy-fair']) q;
select leat.nack(q, array(
        select receipt from leat.poll(q, 100, routing_keys => array(select format('dead-%s-%s', :n, i) from generate_series(1, 100) i))),
    'deadLetter', reason => 'broken')
from unnest(array['busy', 'busy-fifo', 'busy-fair']) q;

select leat.publish(q, 'x', format('held-%s-%s', :n, i))
from unnest(array['busy', 'busy-fifo', 'busy-fair']) q, generate_series(1, 30) i;
select leat.poll(q, 1, '10 hours', array[format('held-%s-%s', :n, i)])
from unnest(array['busy', 'busy-fifo', 'busy-fair']) q, generate_series(1, 30) i;

select leat.publish(q, 'x', format('later-%s-%s', :n, i), deliver_at => now() + interval '10 hours' + i * interval '1 minute')
from unnest(array['busy', 'busy-fifo', 'busy-fair']) q, generate_series(1, 50) i;

select leat.publish(q, 'x', format('ready-%s-%s', :n, i), dedup_id => format('%s-%s', :n, i))
from unnest(array['busy', 'busy-fifo', 'busy-fair', 'busy-stream']) q, generate_series(1, 50) i;
