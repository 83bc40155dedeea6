-- A SQL client may change links with session_replication_role = replica, and brokers must still notice.
alter table leat.links enable always trigger outdate_routes;
