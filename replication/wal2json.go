package replication

import (
	"bytes"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"strings"
)

// wal2json decodes format version 2 of the extension wal2json. The extension has no row
// filter, so the server sends the rows of queues, too. The decoder drops them.
type wal2json struct{}

func (wal2json) options() []string {
	return []string{
		`"format-version" '2'`, `"include-transaction" 'false'`, `"include-types" 'false'`,
		`"include-xids" 'true'`, `"actions" 'insert'`, `"add-tables" 'leat.*'`,
	}
}

// wal2jsonChange is a message of format version 2.
type wal2jsonChange struct {
	Action  string           `json:"action"`
	XID     xid              `json:"xid"` // of the top-level transaction, also for a row of a subtransaction
	Schema  string           `json:"schema"`
	Table   string           `json:"table"`
	Columns []wal2jsonColumn `json:"columns"`
}

type wal2jsonColumn struct {
	Name  string          `json:"name"`
	Value json.RawMessage `json:"value"`
}

// nullOffsetJSON is the JSON fragment that identifies rows without a stream offset, such as queue events, so that they can be
// skipped without parsing. It cannot occur inside a string, because JSON escapes quotes there.
var nullOffsetJSON = []byte(`"name":"stream_offset","value":null`)

func (wal2json) decode(data []byte, to messageSink) error {
	if bytes.Contains(data, nullOffsetJSON) {
		return nil
	}
	var c wal2jsonChange
	if err := json.Unmarshal(data, &c); err != nil {
		return fmt.Errorf("decode wal2json: %w", err)
	}
	if c.Action != "I" || c.Schema != "leat" || (c.Table != "events" && !strings.HasPrefix(c.Table, "events_")) {
		return nil
	}
	to.Transaction(c.XID)
	values, err := c.values()
	if err == nil {
		err = forwardInsertedRow(values, to)
	}
	if err != nil {
		return fmt.Errorf("decode row of wal2json: %w", err)
	}
	return nil
}

// values returns the columns in PostgreSQL's text format. wal2json omits the prefix of a
// bytea.
func (c *wal2jsonChange) values() (*[columnCount]columnValue, error) {
	var values [columnCount]columnValue
	for _, m := range c.Columns {
		col := columnByName[m.Name]
		if col == columnOther || len(m.Value) == 0 || string(m.Value) == "null" {
			continue
		}
		data := []byte(m.Value)
		if data[0] == '"' {
			var text string
			if err := json.Unmarshal(m.Value, &text); err != nil {
				return nil, err
			}
			data = []byte(text)
		}
		if col != columnPayload {
			values[col] = columnValue{data: data}
			continue
		}
		payload, err := decodeHex(data)
		if err != nil {
			return nil, err
		}
		values[col] = columnValue{data: payload, binary: true}
	}
	return &values, nil
}

func decodeHex(digits []byte) ([]byte, error) {
	decoded := make([]byte, hex.DecodedLen(len(digits)))
	_, err := hex.Decode(decoded, digits)
	return decoded, err
}
