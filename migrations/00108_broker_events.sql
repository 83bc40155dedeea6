-- +goose Up

alter type leat.event_kind add value if not exists 'broker.started';
alter type leat.event_kind add value if not exists 'broker.stopped';
alter type leat.event_kind add value if not exists 'views.rebuild_started';
