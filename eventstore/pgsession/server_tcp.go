package pgsession

import (
	"maps"
	"slices"
	"strings"
)

// serverTCPSettings are the settings of PostgreSQL for its own end of a connection.
var serverTCPSettings = []string{"tcp_keepalives_idle", "tcp_keepalives_interval", "tcp_keepalives_count", "tcp_user_timeout"}

// takeServerTCPSettings removes the server's TCP settings from the startup parameters, where a pooler would refuse them.
func (p libpqParameters) takeServerTCPSettings() settings {
	taken := settings{}
	for spelled, value := range p {
		name := strings.ToLower(spelled)
		if !slices.Contains(serverTCPSettings, name) {
			continue
		}
		delete(p, spelled)
		if value != "" {
			taken[name] = value
		}
	}
	return taken
}

// limitSilenceSQL makes the server end a session after its client's host has been silent for a minute, instead of two hours.
// Keep-alives cover an idle connection, and tcp_user_timeout one with unacknowledged data.
//
// It keeps the URL's values, and lower ones of the server. It also skips what the server's system lacks, because PostgreSQL
// would log a complaint for each session: such a keep-alive setting reads as 0, and only Linux has a user timeout.
const limitSilenceSQL = `-- pgsession.limitSilence
select set_config(d.name, d.most::text, false)
from (values
    ('tcp_keepalives_idle', 30),
    ('tcp_keepalives_interval', 10),
    ('tcp_keepalives_count', 3),
    ('tcp_user_timeout', 60000)
) d (name, most)
join pg_catalog.pg_settings s on s.name = d.name
where s.source not in ('client', 'session')
  and case current_setting(d.name)
    when '0' then d.name = 'tcp_user_timeout' and version() like '%linux%'
    else current_setting(d.name)::integer not between 1 and d.most
    end`

// serverTCPStatements returns the statements that configure the server's end of a connection. They are not for a pooler's
// sessions, whose peer is the pooler.
func (c *Config) serverTCPStatements(way sessionMode) string {
	chosen := settings{}
	if way == sessionDedicated {
		// Linux also applies the user timeout to a live peer that does not read, as the WAL tail does while it is held up.
		// wal_sender_timeout ends the session of a vanished one. Until the replication starts, the tail sets a user timeout itself.
		chosen["tcp_user_timeout"] = "0"
	}
	maps.Copy(chosen, c.serverTCP)
	return chosen.join("set %s = %s; ", "") + setReadCommittedSQL + ";\n" + limitSilenceSQL
}
