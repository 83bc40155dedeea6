// Package synthetic makes up the manifest of an old archive, for tests and benchmarks.
package synthetic

import (
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"os"
	"strconv"

	"leat/eventstore/archive/internal/codec"
	"leat/eventstore/archive/internal/index"
	"leat/eventstore/archive/internal/layout"
	"leat/eventstore/archive/internal/storage"
	"leat/eventstore/domain"
)

// Positions is how many positions an entry covers.
const Positions = 800_000

// Entry returns the entry of a file of a busy broker with 20 queues. It begins after a position, and has the given digest.
func Entry(after domain.Position, sum domain.Digest, transactions int, random *rand.Rand) layout.File {
	f := layout.File{Format: codec.NDJSON, From: after + 1, To: after + Positions, SHA256: sum, Tree: true, Writer: "abcdefghij"}
	f.Name = f.WantedName()
	f.Previous = sha256.Sum256([]byte(after.String()))
	f.Digest = sha256.Sum256([]byte(f.To.String()))
	from := int64(f.From)
	spans := []byte("{")
	for i := range int64(transactions) {
		first := from + i*Positions/1000
		spans = strconv.AppendInt(append(spans, '['), first, 10)
		spans = append(strconv.AppendInt(append(spans, ','), first+1+random.Int64N(500), 10), "),"...)
	}
	f.Transactions = string(spans[:max(1, len(spans)-1)]) + "}"
	k := index.Keys{Earliest: from, Latest: int64(f.To), Causes: index.Spans{{max(1, from-1000), int64(f.To)}}}
	for i := range random.Int64N(8) { // late retries
		old := max(1, from-(8-i)*Positions/2)
		k.Named = append(k.Named, [2]int64{old, old})
	}
	k.Named = append(k.Named, [2]int64{from, int64(f.To)})
	for i := range 20 {
		channel := index.ChannelKey(fmt.Sprint("queue-", i))
		k.Arrivals = append(k.Arrivals, [2]int64{channel, channel})
	}
	k.Version = index.CurrentVersion
	k.Kinds = []domain.Kind{"log.archived", "log.sealed", "message.acked", "message.delivered", "message.published", "message.retried"}
	f.Index = base64.StdEncoding.EncodeToString(f.Bind(&k))
	return f
}

// Manifest writes a manifest to a directory, in parts of the size that a broker writes.
type Manifest struct {
	Dir storage.Store

	parts  []layout.Part
	newest []layout.File
	size   int
}

// Add appends whole entries.
func (m *Manifest) Add(entries ...layout.File) error {
	for _, f := range entries {
		m.newest = append(m.newest, f)
		if m.size += len(f.Transactions) + 1000; m.size < 256<<10 {
			continue
		}
		text, err := json.Marshal(m.newest)
		if err != nil {
			return err
		}
		name := []byte("manifest-aaaaaaaaaa.json")
		for i, digit := range strconv.Itoa(len(m.parts)) {
			name[len("manifest-")+i] = byte('b' + digit - '0')
		}
		m.parts = append(m.parts, layout.Part{Name: string(name), Files: len(m.newest), SHA256: sha256.Sum256(text)})
		if err := os.WriteFile(m.Dir.Path(string(name)), text, 0o600); err != nil {
			return err
		}
		m.newest, m.size = m.newest[:0], 0
	}
	return nil
}

// Save writes manifest.json, with some further members.
func (m *Manifest) Save(members map[string]any) error {
	members["format"], members["parts"], members["files"] = "leat-archive-2", m.parts, m.newest
	text, err := json.MarshalIndent(members, "", "  ")
	if err != nil {
		return err
	}
	return os.WriteFile(m.Dir.Path(layout.ManifestName), text, 0o600)
}
