package archivetest

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"math/rand/v2"
	"os"
	"slices"

	"leat/eventstore/archive/internal/filter"
	"leat/eventstore/archive/internal/layout"
	"leat/eventstore/archive/internal/storage"
	"leat/eventstore/archive/internal/synthetic"
	"leat/eventstore/domain"
)

// PaddingPositions is how many positions Pad needs for a file.
const PaddingPositions = synthetic.Positions

const (
	scannableFiles = 256
	termsPerRow    = 45 // what a search reads of a real filter
	filtersPerLot  = 1000
)

// padding makes up entries, with links in place of their files.
type padding struct {
	dir          storage.Store
	small, large layout.File // what the links lead to
	last         layout.File
	random       *rand.Rand
}

// Pad makes a young archive in a directory look old, by listing more files in a gap of its log's positions. Each has a summary,
// 1,000 transactions and a merged filter, but no events of its own, so the archive no longer verifies. The files between the returned
// positions cost a scan as much as the archive's largest file.
func Pad(ctx context.Context, location string, files int) (from, to domain.Position, err error) {
	dir, m, _, err := layout.OpenDamaged(ctx, location)
	if err != nil {
		return 0, 0, err
	}
	young, err := m.Whole(dir)
	text, failure := dir.ReadFile(layout.ManifestName)
	var members map[string]any
	if err := errors.Join(err, failure, json.Unmarshal(text, &members)); err != nil {
		return 0, 0, err
	}
	room := domain.Position(files) * PaddingPositions
	gap := slices.IndexFunc(young, func(f layout.File) bool { return f.To-f.From > room })
	if gap < 1 {
		return 0, 0, errors.New("no file has a gap for the padding")
	}
	bySize := func(a, b layout.File) int { return cmp.Compare(a.Size, b.Size) }
	p := &padding{dir: unsynced{dir}, small: slices.MinFunc(young[:gap], bySize), large: slices.MaxFunc(young, bySize), random: rand.New(rand.NewPCG(1, 2))}
	p.last = young[gap-1]
	rest := &young[gap]
	name := rest.Name
	rest.From += room
	rest.Name = rest.WantedName()
	for _, extension := range []string{"", ".tree", ".index", filter.Extension} {
		if err := os.Rename(dir.Path(name+extension), dir.Path(rest.Name+extension)); layout.UnlessMissing(err) != nil {
			return 0, 0, err
		}
	}
	manifest := &synthetic.Manifest{Dir: dir}
	err = manifest.Add(young[:gap]...)
	for left := files; left > 0 && err == nil; left -= filtersPerLot {
		lot, failure := p.nextLot(ctx, left)
		err = cmp.Or(failure, manifest.Add(lot...))
	}
	rest.Previous = p.last.Digest
	return p.last.To - scannableFiles*PaddingPositions + 1, p.last.To, cmp.Or(err, manifest.Add(young[gap:]...), manifest.Save(members))
}

// nextLot returns as many of the files that are left as share an index of filters.
func (p *padding) nextLot(ctx context.Context, left int) (files []layout.File, err error) {
	for ; left > 0 && len(files) < filtersPerLot; left-- {
		if p.last, err = p.next(&p.last, left <= scannableFiles); err != nil {
			return nil, err
		}
		files = append(files, p.last)
	}
	lot := &layout.Manifest{Files: files}
	for plan := filter.Plan(lot.Filtered()); len(plan) > 0; plan = filter.Plan(lot.Filtered()) {
		for _, merge := range plan {
			merged, err := merge.Write(ctx, p.dir)
			if err != nil {
				return nil, err
			}
			for _, move := range merged.Moves {
				lot.Files[move.File].Filter = move.New
				_ = os.Remove(p.dir.Path(move.Old.IndexName())) // an earlier move may have had the same index
			}
		}
	}
	return files, nil
}

func (p *padding) next(previous *layout.File, scannable bool) (f layout.File, err error) {
	original, sum := &p.small, p.small.SHA256
	if scannable { // with a digest of its own, its index is cached by itself
		original, sum = &p.large, sha256.Sum256([]byte(previous.Name))
	}
	f = synthetic.Entry(previous.To, sum, 1000, p.random)
	f.Previous, f.Size, f.Events = previous.Digest, original.Size, original.Events
	terms := make([]filter.Term, termsPerRow)
	for i := range terms {
		terms[i] = filter.Term(p.random.Uint64())
	}
	if f.Filter, err = filter.New(terms).Save(p.dir, f.Filtered()); err != nil {
		return f, err
	}
	if !scannable {
		return f, link(p.dir, original, &f, "", ".tree", ".index")
	}
	x, err := original.ReadIndex(p.dir)
	if err != nil {
		return f, err
	}
	for i := range x.Blocks {
		x.Blocks[i].First += f.From - original.From
		x.Blocks[i].Last += f.From - original.From
	}
	return f, errors.Join(os.WriteFile(p.dir.Path(f.IndexName()), f.Bind(x), 0o600), link(p.dir, original, &f, "", ".tree"))
}

// link links some files of an entry to those of another.
func link(dir storage.Store, original, f *layout.File, extensions ...string) (err error) {
	for _, extension := range extensions {
		err = errors.Join(err, os.Symlink(original.Name+extension, dir.Path(f.Name+extension)))
	}
	return err
}

// unsynced is a directory whose writes do not wait for the disk.
type unsynced struct{ storage.Store }

func (u unsynced) Write(name string, write func(*os.File) error) error {
	file, err := os.Create(u.Path(name))
	if err != nil {
		return err
	}
	return errors.Join(write(file), file.Close())
}
