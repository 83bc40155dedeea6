package eventstore

import (
	"context"
	"encoding/binary"
	"slices"
	"sort"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/domain"
)

// Archives of formats 1 and 2 store channel names, but hash chain seals and policies refer to channel IDs. IDs are
// consecutive, except where a rollback or a crash skipped some. This file finds such gaps by brute force: it tries
// candidate IDs until the events hash to the sealed digest. It finds the end positions of the last seals, which these
// archives also lack, in the same way.

// GuessedChannel is an imported channel whose ID is missing from the archive, so it was provisionally given the next
// free one.
type GuessedChannel struct {
	ID    domain.ChannelID
	First domain.Position // position of the channel's first event
}

// maxSkippedIDsPerGap[n] is the most skipped channel IDs to try per gap, when the search assumes n gaps among the events of one
// hash chain seal. A crash skips up to 32 IDs.
var maxSkippedIDsPerGap = []domain.ChannelID{0, 256, 40, 8}

// maxSealSearchBytes limits the bytes hashed while searching for a match with one seal.
const maxSealSearchBytes = 2 << 30

// sealSearch recovers the original IDs of imported channels, by trying candidates until the events match each hash
// chain seal.
type sealSearch struct {
	guessedChannels []GuessedChannel
	candidateIDs    map[domain.ChannelID]domain.ChannelID // maps each channel's provisional ID to the candidate ID being tried

	seal           domain.Seal
	format1        bool
	rows           [][][]byte // the events that the seal covers
	erased         erasedMessages
	splitPositions []domain.Position // candidate positions at which to split the events into several hash chain seals
	hashBytesLeft  int64
}

const renumberChannelsSQL = `-- eventstore.renumberChannels
update leat.events e
set channel_id = m.id
from unnest($1::integer[], $2::integer[]) m (guess, id)
where e.channel_id = m.guess`

// correctChannelIDs replaces guessed channel IDs with those that make the hash chain's seals match. It stops at the first seal
// that it cannot match, which verification then reports.
func (l *ImportedLog) correctChannelIDs(ctx context.Context, tx pgx.Tx, tail domain.Seal) error {
	s := sealSearch{guessedChannels: l.Guessed, candidateIDs: map[domain.ChannelID]domain.ChannelID{}}
	for _, g := range l.Guessed {
		s.candidateIDs[g.ID] = g.ID
	}
	for first, found := 0, true; found && first < len(l.Guessed); {
		seal, err := sealOf(ctx, tx, l.Guessed[first].First)
		if err != nil {
			return err
		}
		s.seal = seal
		if seal.Position == 0 {
			s.seal = tail
		}
		if s.seal.Algorithm == sealAlgorithm { // no search needed: with the current algorithm, the Merkle tree data has the IDs
			break
		}
		s.format1 = s.seal.Position <= l.Format1End
		s.hashBytesLeft = maxSealSearchBytes
		if err := s.load(ctx, tx); err != nil {
			return err
		}
		end := sort.Search(len(l.Guessed), func(i int) bool { return l.Guessed[i].First > s.seal.To })
		for gaps, widest := range maxSkippedIDsPerGap {
			if found = s.tryIDGaps(first, end, gaps, widest); found {
				break
			}
		}
		first = end
	}
	var guesses, ids []domain.ChannelID
	for guess, id := range s.candidateIDs {
		if guess != id {
			guesses = append(guesses, guess)
			ids = append(ids, id)
		}
	}
	if len(ids) == 0 {
		return nil
	}
	_, err := tx.Exec(ctx, renumberChannelsSQL, guesses, ids)
	return err
}

func (s *sealSearch) load(ctx context.Context, tx pgx.Tx) (err error) {
	if s.erased, err = readErasures(ctx, tx, s.seal.From-1, s.seal.To); err != nil {
		return err
	}
	s.rows = s.rows[:0]
	return readRange(ctx, tx, s.seal.From-1, s.seal.To, maxEventsPerSeal, func(row [][]byte) error {
		kept := copyOfRow(row)
		s.rows = append(s.rows, kept)
		return nil
	})
}

// tryIDGaps searches for skipped channel IDs. It inserts the given number of gaps, each of up to widest IDs, before channels
// in guessed[first:end]. It keeps the first combination that reproduces the seal's digest, and reports whether it found
// one.
func (s *sealSearch) tryIDGaps(first, end, gaps int, widest domain.ChannelID) bool {
	if gaps == 0 {
		return s.matches()
	}
	for width := domain.ChannelID(1); width <= widest; width++ {
		for i := first; i < end && s.hashBytesLeft > 0; i++ {
			s.shiftChannelIDs(i, width)
			if s.tryIDGaps(i+1, end, gaps-1, widest) {
				return true
			}
			s.shiftChannelIDs(i, -width)
		}
	}
	return false
}

// shiftChannelIDs moves a channel's guessed ID, and the following IDs that were derived from it.
func (s *sealSearch) shiftChannelIDs(first int, by domain.ChannelID) {
	for i := first; i < len(s.guessedChannels) && (i == first || s.guessedChannels[i].ID == s.guessedChannels[i-1].ID+1); i++ {
		s.candidateIDs[s.guessedChannels[i].ID] += by
	}
}

// trySplitPositions guesses where missing hash chain seals ended. It tries placements of the given number of extra boundaries
// before a position, keeps the first that reproduces the known seal's digest, and reports whether it found one.
func (s *sealSearch) trySplitPositions(more int, before domain.Position) bool {
	if more == 0 {
		return s.matches()
	}
	for end := before - 1; end >= max(s.seal.From, before-maxEventsPerSeal) && s.hashBytesLeft > 0; end-- {
		s.splitPositions = slices.Insert(s.splitPositions, 0, end)
		if s.trySplitPositions(more-1, end) {
			return true
		}
		s.splitPositions = s.splitPositions[1:]
	}
	return false
}

func (s *sealSearch) matches() bool {
	const overhead = 4 << 10 // fixed cost of one trial, as an equivalent number of hashed bytes
	seals, err := resealRange(s.seal, s.splitPositions, s.eachRenumberedRow, s.erased, s.format1)
	var last domain.Seal
	for _, last = range seals {
		s.hashBytesLeft -= last.Bytes + overhead
	}
	// Equal blocks also count as a match: the seal's digest includes the events' byte size, which an erasure changes,
	// whereas the block digests stay the same.
	return err == nil && (last.Digest == s.seal.Digest || slices.Equal(last.Blocks, s.seal.Blocks))
}

// eachRenumberedRow visits the loaded event rows, with their guessed channel IDs replaced by the candidates being tried. It is
// a rowSource.
func (s *sealSearch) eachRenumberedRow(after, to domain.Position, limit int, visit func([][]byte) error) error {
	index := func(after domain.Position) int {
		return sort.Search(len(s.rows), func(i int) bool { return domain.Position(binary.BigEndian.Uint64(s.rows[i][positionColumn])) > after })
	}
	var row [columnCount][]byte
	var channel [4]byte
	for _, loaded := range s.rows[index(after):min(index(to), index(after)+limit)] {
		copy(row[:], loaded)
		if row[channelColumn] != nil {
			if id, guessed := s.candidateIDs[domain.ChannelID(binary.BigEndian.Uint32(row[channelColumn]))]; guessed {
				row[channelColumn] = binary.BigEndian.AppendUint32(channel[:0], uint32(id))
			}
		}
		if err := visit(row[:]); err != nil {
			return err
		}
	}
	return nil
}
