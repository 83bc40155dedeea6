// Package sintropy converts the init.json of Sintropy Engine into a configuration.
package sintropy

import (
	"encoding/json/jsontext"
	"encoding/json/v2"
	"fmt"
	"strings"

	"leat/eventstore/spec"
)

type configFile struct {
	Channels []struct {
		Name            string         `json:"name"`
		ChannelType     string         `json:"channelType"`
		ConsumptionType string         `json:"consumptionType"`
		RoutingKeys     jsontext.Value `json:"routingKeys"` // a list, or one string
	} `json:"channels"`
	Producers []struct {
		Name        string `json:"name"`
		ChannelName string `json:"channelName"`
	} `json:"producers"`
	ChannelLinks []struct {
		SourceChannelName string  `json:"sourceChannelName"`
		TargetChannelName string  `json:"targetChannelName"`
		SourceRoutingKey  *string `json:"sourceRoutingKey"`
		TargetRoutingKey  *string `json:"targetRoutingKey"`
		Enabled           *bool   `json:"enabled"`
	} `json:"channelLinks"`
}

// lenientJSONOptions makes the JSON v2 decoder accept the same input as encoding/json. The v2 decoder is used because its errors
// include the path of the invalid field.
var lenientJSONOptions = json.JoinOptions(json.MatchCaseInsensitiveNames(true), jsontext.AllowDuplicateNames(true), jsontext.AllowInvalidUTF8(true))

// Is reports whether data looks like Sintropy's configuration file, init.json.
func Is(data []byte) bool {
	var f struct {
		Channels []struct{ ChannelType string }
	}
	return json.Unmarshal(data, &f, lenientJSONOptions) == nil && len(f.Channels) > 0 && f.Channels[0].ChannelType != ""
}

// Convert translates Sintropy's init.json into a Leat configuration. The returned notes describe the settings that Leat
// has no equivalent for.
func Convert(data []byte) (c spec.Configuration, notes []string, err error) {
	var f configFile
	if err := json.Unmarshal(data, &f, lenientJSONOptions, json.RejectUnknownMembers(true)); err != nil {
		return c, nil, fmt.Errorf("read the init file: %w", err)
	}
	c.Channels = map[string]spec.ChannelSpec{}
	for _, ch := range f.Channels {
		if _, twice := c.Channels[ch.Name]; twice {
			return c, nil, fmt.Errorf("read the init file: channel %q is listed twice", ch.Name)
		}
		s := spec.ChannelSpec{Kind: strings.ToLower(ch.ChannelType)}
		if s.Kind != spec.Stream {
			s.Mode = strings.ToLower(ch.ConsumptionType)
		}
		c.Channels[ch.Name] = s
		if ch.RoutingKeys != nil && notes == nil {
			notes = []string{"routingKeys are left out: a channel accepts any routing key"}
		}
	}
	producers := map[string][]string{}
	for _, p := range f.Producers {
		s, ok := c.Channels[p.ChannelName]
		if !ok {
			notes = append(notes, fmt.Sprintf("producer %q is left out: it names no channel of the file", p.Name))
			continue
		}
		producers[p.ChannelName] = append(producers[p.ChannelName], p.Name)
		s.Policy.Producers = new(producers[p.ChannelName])
		c.Channels[p.ChannelName] = s
	}
	for _, l := range f.ChannelLinks {
		link := spec.LinkSpec{Source: l.SourceChannelName, Target: l.TargetChannelName, RewriteKey: l.TargetRoutingKey, Enabled: l.Enabled}
		if l.SourceRoutingKey != nil {
			link.Match = spec.Match{Type: "exact", Pattern: l.SourceRoutingKey}
		}
		c.Links = append(c.Links, link)
	}
	return c, notes, nil
}
