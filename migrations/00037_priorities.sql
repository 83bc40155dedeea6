alter table leat.channels
    drop constraint channels_max_priority_check,
    add constraint channels_max_priority_check check (max_priority between 0 and 255);
