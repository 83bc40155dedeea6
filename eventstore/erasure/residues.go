package erasure

import (
	"maps"
	"slices"

	"leat/eventstore/domain"
)

// Residue is a link from a message that retention has dropped to state that the log may still have. Only an archive
// knows such links, so its Subject passes them to that of the log.
type Residue struct {
	Kind    string // key, offset, producer, seq or schedule
	Channel string
	Name    string // the routing key, producer ID, Stream-Seq value or schedule
	Number  int64  // the offset, or the message that the schedule has published
}

// Residues returns those of the messages up to a position. A key is among them only if no other message has it.
func (s *Subject) Residues(upTo domain.Position) []Residue {
	all := map[Residue]bool{}
	for _, m := range s.messages {
		if domain.Position(m.ID) > upTo {
			continue
		}
		if m.Key != "" && !s.keysStillInUse[Key{m.Channel, m.Key}] {
			all[Residue{Kind: "key", Channel: m.Channel, Name: m.Key}] = true
		}
		if m.Offset >= 0 {
			all[Residue{Kind: "offset", Channel: m.Channel, Number: m.Offset}] = true
		}
		if name := s.schedules.nameByMessage[domain.Position(m.ID)]; name != "" {
			all[Residue{"schedule", m.Channel, name, int64(m.ID)}] = true
		}
	}
	for kind, names := range map[string]map[Key]bool{"producer": s.producersToErase, "seq": s.streamSeqsToErase} {
		for k := range names {
			all[Residue{Kind: kind, Channel: k.Channel, Name: k.Name}] = true
		}
	}
	return slices.Collect(maps.Keys(all))
}

// AddResidue adds the key, offset, producer, Stream-Seq value or schedule that a residue names to the erasure.
// It returns false if the residue's kind is unknown.
func (s *Subject) AddResidue(r Residue) bool {
	switch k := (Key{r.Channel, r.Name}); r.Kind {
	case "key":
		s.residueKeys[k] = true
	case "offset":
		s.residuePlaces = append(s.residuePlaces, Place{r.Channel, r.Number})
	case "producer":
		s.producersToErase[k] = true
	case "seq":
		s.streamSeqsToErase[k] = true
	case "schedule":
		s.schedules.nameByMessage[domain.Position(r.Number)] = r.Name
	default:
		return false
	}
	return true
}
