package rabbitmq

import (
	"encoding/json"
)

// Definitions is RabbitMQ's definitions file.
type Definitions struct {
	VHosts      []VHostDefinition      `json:"vhosts,omitzero"`
	Users       []UserDefinition       `json:"users,omitzero"`
	Permissions []PermissionDefinition `json:"permissions,omitzero"`
	Policies    []PolicyDefinition     `json:"policies"`
	Queues      []Resource             `json:"queues"`
	Exchanges   []Resource             `json:"exchanges"`
	Bindings    []Binding              `json:"bindings"`
}

// VHostDefinition is a virtual host. Exports put its default queue type either at the top level or in its metadata.
type VHostDefinition struct {
	Name             string `json:"name"`
	DefaultQueueType string `json:"default_queue_type,omitempty"`
	Metadata         struct {
		DefaultQueueType string `json:"default_queue_type,omitempty"`
	} `json:"metadata"`
	Limits any `json:"limits,omitempty"`
}

// UserDefinition is a user. Password hashes are neither imported nor exported.
type UserDefinition struct {
	Name         string `json:"name"`
	Tags         any    `json:"tags"` // a list, or text with commas
	PasswordHash string `json:"password_hash"`
	Limits       any    `json:"limits,omitempty"`
	Disabled     bool   `json:"disabled,omitempty"` // only in Leat's own exports
}

// PermissionDefinition is the permission of a user in a virtual host.
type PermissionDefinition struct {
	User      string `json:"user"`
	VHost     string `json:"vhost"`
	Configure string `json:"configure"`
	Write     string `json:"write"`
	Read      string `json:"read"`
}

// PolicyDefinition is a policy.
type PolicyDefinition struct {
	Name       string          `json:"name"`
	VHost      string          `json:"vhost"`
	Pattern    string          `json:"pattern"`
	ApplyTo    string          `json:"apply-to"`
	Priority   int             `json:"priority"`
	Definition json.RawMessage `json:"definition"`
}

// Resource is a queue or an exchange.
type Resource struct {
	Name       string          `json:"name"`
	VHost      string          `json:"vhost"`
	Type       string          `json:"type"`
	Durable    *bool           `json:"durable"`
	Internal   bool            `json:"internal"`
	AutoDelete bool            `json:"auto_delete"`
	Arguments  json.RawMessage `json:"arguments"`
}

// Binding leads from an exchange to a queue or an exchange.
type Binding struct {
	Source          string                     `json:"source"`
	VHost           string                     `json:"vhost"`
	Destination     string                     `json:"destination"`
	DestinationType string                     `json:"destination_type"`
	RoutingKey      string                     `json:"routing_key"`
	Arguments       map[string]json.RawMessage `json:"arguments"`
}
