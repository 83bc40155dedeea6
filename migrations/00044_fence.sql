-- No table changes. The higher version keeps brokers of schema version 37 from restoring their own functions.
select;
