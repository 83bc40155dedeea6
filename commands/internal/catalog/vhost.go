package catalog

import (
	"cmp"
	"encoding/json"
	"maps"

	"leat/commands/internal/check"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
)

// DeclareVHost creates or replaces a virtual host. Only package configure uses it, which validates the settings and
// applies the policies to existing channels.
func DeclareVHost(name string, s spec.VHostSpec) Change {
	permissions := map[string]spec.VHostPermission{}
	policies := map[string]spec.VHostPolicy{}
	maps.Copy(permissions, s.Permissions)
	maps.Copy(policies, s.Policies)
	request := changeRequest{
		"op": "declare_vhost", "name": name, "default_queue_type": cmp.Or(s.DefaultQueueType, "classic"),
		"permissions": permissions, "policies": policies,
	}
	if len(s.Expectations) > 0 {
		request["expectations"] = s.Expectations
	}
	return request
}

// DeleteVHost removes the permissions and policies of a virtual host. Its channels stay.
func DeleteVHost(name string) Change { return changeRequest{"op": "delete_vhost", "name": name} }

// AlterAMQP assigns a channel to a virtual host, or changes its dead-letter or alternate exchange.
func AlterAMQP(channel string, attributes json.RawMessage) Change {
	return changeRequest{"op": "alter_amqp", "name": channel, "amqp": attributes}
}

// AlterAMQPChannel is an AlterChannel that also replaces the arguments that the channel gets from AMQP policies.
type AlterAMQPChannel struct {
	AlterChannel
	PolicyArguments json.RawMessage
}

func (c AlterAMQPChannel) encode(f *check.Faults) changeRequest {
	r := c.AlterChannel.encode(f)
	r["amqp"] = map[string]any{"policyArguments": c.PolicyArguments}
	return r
}

// RequireVHost is a Change that fails with the error code busy unless a virtual host is still at the given revision. An
// undeclared virtual host has revision 0.
type RequireVHost struct {
	Name     string
	Revision domain.Position
}

func (c RequireVHost) encode(f *check.Faults) changeRequest {
	f.Label("vhost", c.Name)
	return changeRequest{"op": "require_vhost", "name": c.Name, "revision": c.Revision}
}
