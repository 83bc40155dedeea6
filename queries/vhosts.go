package queries

import (
	"encoding/json"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/domain"
	"leat/eventstore/spec"
)

// VHost is a declared AMQP virtual host.
type VHost struct {
	spec.VHostSpec
	Name     string
	Revision domain.Position // position of its latest change
}

const vhostsSQL = `-- queries.vhosts
select v.name,
       v.default_queue_type,
       v.permissions,
       v.policies,
       v.expectations,
       v.revision
from leat.vhosts v
order by v.name`

func scanVHost(row pgx.CollectableRow) (v VHost, err error) {
	err = row.Scan(&v.Name, &v.DefaultQueueType, &v.Permissions, &v.Policies, &v.Expectations, &v.Revision)
	return v, err
}

func vhostSpec(v VHost) (string, spec.VHostSpec) {
	v.DefaultQueueType = omitDefault(v.DefaultQueueType, "classic")
	return v.Name, v.VHostSpec
}

// vhostSettings reads the payload of an event.
func vhostSettings(data json.RawMessage) (name string, s spec.Settings, err error) {
	var p struct {
		spec.VHostSpec
		VHost     string
		QueueType string `json:"default_queue_type"`
	}
	err = json.Unmarshal(data, &p)
	p.DefaultQueueType = p.QueueType
	return p.VHost, p.Settings(), err
}
