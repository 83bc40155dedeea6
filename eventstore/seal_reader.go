package eventstore

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/domain"
	"leat/eventstore/internal/tree"
)

// sealReader reads the events of a new seal, up to maxBytesPerSeal.
//
// PostgreSQL hashes the large payloads. A socket holds only a few of them, and a busy broker gives its one sealer no more turns than
// any publisher. So a sealer that read them would fall behind, and the archive and retention with it.
type sealReader struct {
	tx       pgx.Tx
	appender *treeAppender
	size     int64                             // of the events that were read
	large    map[domain.Position]*largePayload // of the current block
}

type largePayload struct {
	size       int64
	salt       tree.Salt
	commitment domain.Digest
}

// readUnsealedSQL leaves out the large payloads, and has their sizes in a further column.
const readUnsealedSQL = `-- eventstore.readUnsealed
select ` + columnsBeforePayload + `case when octet_length(e.payload) <= 4096 then e.payload end` + columnsAfterPayload + `,
       case when octet_length(e.payload) > 4096 then octet_length(e.payload) end` + rangeClauses

// rows returns the source of the seal's blocks. Its visitor has to pass each row to add.
func (r *sealReader) rows(ctx context.Context) rowSource {
	return func(after, to domain.Position, limit int, visit func([][]byte) error) error {
		var (
			waiting [][][]byte // the rows from the first large payload on
			full    bool
		)
		segment := r.appender.segment
		r.large = map[domain.Position]*largePayload{}
		err := queryRange(ctx, r.tx, readUnsealedSQL, columnCount+1, after, to, limit, func(row [][]byte) error {
			omitted := decodeInteger(row[columnCount])
			row = row[:columnCount]
			first := r.size == 0
			r.size += sizeOf(row) + omitted
			full = !first && r.size > maxBytesPerSeal
			switch {
			case full:
				return nil // an error would close the connection
			case omitted > 0:
				salt := segment.Salt(segment.Size+int64(len(waiting)), tree.Payload)
				r.large[domain.Position(decodeInteger(row[positionColumn]))] = &largePayload{size: omitted, salt: salt}
			case len(waiting) == 0:
				return visit(row)
			}
			waiting = append(waiting, copyOfRow(row))
			return nil
		})
		if err == nil && len(waiting) > 0 {
			err = r.commitLargePayloads(ctx, after, to)
		}
		for i := 0; err == nil && i < len(waiting); i++ {
			err = visit(waiting[i])
		}
		if err == nil && full {
			return errSealFull
		}
		return err
	}
}

func copyOfRow(row [][]byte) [][]byte {
	values := make([][]byte, len(row))
	for i := range row {
		values[i] = bytes.Clone(row[i])
	}
	return values
}

// commitPayloadsSQL computes tree.Commit.
const commitPayloadsSQL = `-- eventstore.commitPayloads
select p.position,
       (select sha256(p.salt || e.payload) from leat.events e where e.position = p.position and e.position > $3 and e.position <= $4)
from unnest($1::bigint[], $2::bytea[]) p (position, salt)`

func (r *sealReader) commitLargePayloads(ctx context.Context, after, to domain.Position) error {
	var (
		positions []int64
		salts     [][]byte
	)
	for _, position := range slices.Sorted(maps.Keys(r.large)) {
		positions = append(positions, int64(position))
		salts = append(salts, r.large[position].salt[:])
	}
	var (
		position   domain.Position
		commitment []byte
	)
	rows, _ := r.tx.Query(ctx, commitPayloadsSQL, pgx.QueryExecModeCacheDescribe, positions, salts, after, to)
	_, err := pgx.ForEachRow(rows, []any{&position, &commitment}, func() error {
		if len(commitment) != len(domain.Digest{}) {
			return fmt.Errorf("the payload of event %d is gone", position)
		}
		r.large[position].commitment = domain.Digest(commitment)
		return nil
	})
	return err
}

// add adds a row to its block, and to the Merkle tree.
func (r *sealReader) add(b *blockHasher, row [][]byte) {
	payload := r.large[domain.Position(decodeInteger(row[positionColumn]))]
	if payload == nil {
		r.appender.add(b, row)
		return
	}
	b.addLeaf(row, r.appender.segment.AppendCommitted(r.appender.decode(row), payload.commitment))
	b.totalBytes += payload.size
}
