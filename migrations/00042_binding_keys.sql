-- Bindings of a headers exchange differ by their keys, although routing ignores them.
alter table leat.links
    drop constraint links_check,
    add constraint links_check check (match in ('all', 'headers') or (match in ('exact', 'topic')) = (pattern is not null));
