package spec

import (
	"cmp"
	"encoding/json"
	"maps"
)

// VHostSpec declares an AMQP virtual host.
type VHostSpec struct {
	DefaultQueueType string                     `json:"defaultQueueType,omitempty" enum:"classic,quorum,stream" doc:"x-queue-type of durable queues that clients declare without one; default classic"`
	Permissions      map[string]VHostPermission `json:"permissions,omitempty" doc:"what users may do over AMQP, by user, besides their other rights"`
	Policies         map[string]VHostPolicy     `json:"policies,omitempty" doc:"RabbitMQ policies by name"`

	Expectations map[string]VHostExpectation `json:"expectations,omitempty" doc:"what is normal for queues, by a name of your choice; unlike policies, all that match a queue apply"`
}

// VHostPermission has RabbitMQ's regular expressions for names of queues and exchanges. An empty one matches nothing.
type VHostPermission struct {
	Configure string `json:"configure,omitempty" doc:"regular expression for what the user may declare and delete"`
	Write     string `json:"write,omitempty" doc:"regular expression for what the user may publish to, and for destinations of bindings"`
	Read      string `json:"read,omitempty" doc:"regular expression for what the user may consume and purge, and for sources of bindings"`
}

// VHostPolicy adds arguments to the queues and exchanges whose names match.
type VHostPolicy struct {
	Pattern    string          `json:"pattern" doc:"regular expression for names"`
	ApplyTo    string          `json:"applyTo,omitempty" enum:"all,queues,classic_queues,quorum_queues,streams,exchanges" doc:"default all"`
	Priority   int             `json:"priority,omitempty" doc:"only the matching policy with the highest priority applies"`
	Definition json.RawMessage `json:"definition" doc:"a JSON object, such as {\"max-length\": 1000}"`
}

// VHostExpectation tells the alerts what is normal for the queues and exchanges whose names match. It changes none of their settings.
type VHostExpectation struct {
	Pattern        string   `json:"pattern" doc:"regular expression for the names that AMQP clients give their queues and exchanges; the default exchange is amq.default"`
	ExpectedAlerts []string `json:"expectedAlerts,omitempty" nullable:"false" doc:"alerts that are normal for these, besides their own expectedAlerts"`
	ExpectedWait   Duration `json:"expectedWait,omitempty" doc:"how long messages may wait, unless the queue has its own expectedWait; the longest of all matches applies"`
}

// Settings returns the settings of the virtual host, with one for each permission, policy and expectation.
func (s VHostSpec) Settings() Settings {
	all := Settings{}
	set := func(path string, value any) {
		text, _ := json.Marshal(value) // cannot fail: the value was decoded from JSON
		all[path] = canonicalJSON(text)
	}
	set("defaultQueueType", cmp.Or(s.DefaultQueueType, "classic"))
	for user, p := range s.Permissions {
		set("permissions."+user, p)
	}
	for name, p := range s.Policies {
		p.ApplyTo = cmp.Or(p.ApplyTo, "all")
		set("policies."+name, p)
	}
	for name, e := range s.Expectations {
		set("expectations."+name, e)
	}
	return all
}

// Clone returns a copy with its own maps. Those of permissions and policies are not nil.
func (s VHostSpec) Clone() VHostSpec {
	c := VHostSpec{s.DefaultQueueType, map[string]VHostPermission{}, map[string]VHostPolicy{}, maps.Clone(s.Expectations)}
	maps.Copy(c.Permissions, s.Permissions)
	maps.Copy(c.Policies, s.Policies)
	return c
}
