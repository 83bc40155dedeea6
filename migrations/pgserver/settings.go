package pgserver

import (
	"fmt"
	"strings"
)

// mainConf is the beginning of postgresql.conf. It is written only once, because the file
// belongs to the user.
const mainConf = `# Your settings for the PostgreSQL server that Leat runs. They win over leat.conf,
# which is written anew at every start. Port, socket folder, wal_level and logging
# are set by Leat on the command line.
include 'leat.conf'

`

// sharedMemorySetting returns the one setting that initdb determines by probing the system, since not every container has a usable
// /dev/shm.
func sharedMemorySetting(conf string) string {
	for line := range strings.Lines(conf) {
		if strings.HasPrefix(line, "dynamic_shared_memory_type") {
			return line
		}
	}
	return ""
}

// defaultConf returns the settings for a broker on a small machine that runs other programs too. On a
// small disk, the write-ahead log takes at most a twentieth of the disk, as far as PostgreSQL can help it.
func defaultConf(disk int64, system string) string {
	wal := int64(2048)
	if disk > 0 {
		wal = min(wal, max(disk>>20/20, 64))
	}
	conf := fmt.Sprintf(leatConf, wal, min(wal/2, 256), 2*wal)
	if system == "darwin" {
		conf += macConf
	}
	return conf
}

// macConf makes PostgreSQL sync all its files with F_FULLFSYNC. It refuses this value on other systems.
const macConf = `
# On macOS, the other methods leave a commit in the drive's cache, which a power cut loses.
wal_sync_method = fsync_writethrough
`

const leatConf = `# Written by Leat at every start: put your settings into postgresql.conf.

# Tells Leat that a broker starts and stops this server.
leat.embedded = on

max_connections = 100
shared_buffers = 128MB
superuser_reserved_connections = 3

# Few checkpoints, spread over time: the first change of a page after each of them
# writes the full page to the log.
checkpoint_timeout = 10min
max_wal_size = %dMB
min_wal_size = %dMB
wal_compression = off

# Each broker has one temporary replication slot. This limit keeps a broken slot
# from filling the disk.
max_wal_senders = 20
max_replication_slots = 20
max_slot_wal_keep_size = %dMB

# Rows of queue tables are short-lived: vacuum them often, and almost without pauses.
autovacuum_naptime = 10s
autovacuum_vacuum_cost_delay = 1ms

# Busy tables are then also analyzed that often. This samples 3,000 rows instead of 30,000.
default_statistics_target = 10

# Most disks are SSDs. Queries are short, so parallel workers would only slow them down.
random_page_cost = 1.1
max_parallel_workers_per_gather = 0

timezone = 'UTC'
log_timezone = 'UTC'
datestyle = 'iso, mdy'
lc_messages = 'C'
lc_monetary = 'C'
lc_numeric = 'C'
lc_time = 'C'
default_text_search_config = 'pg_catalog.simple'
`
