package archive

import (
	"context"
	"encoding/base64"
	"io"
	"os"

	"leat/eventstore/archive/internal/filter"
	"leat/eventstore/archive/internal/index"
	"leat/eventstore/archive/internal/layout"
	"leat/eventstore/archive/internal/storage"
)

func editEntries(ctx context.Context, location string, edit func(dir storage.Store, f *layout.File) error) error {
	dir, m, _, err := layout.OpenDamaged(ctx, location)
	for i := 0; err == nil && i < len(m.Files); i++ {
		err = edit(dir, &m.Files[i])
	}
	if err != nil {
		return err
	}
	return m.Save(dir)
}

// IndexByKeys gives an archive the indexes of release 1.15.0, and no filters.
func IndexByKeys(ctx context.Context, location string) error {
	return editEntries(ctx, location, func(dir storage.Store, f *layout.File) error {
		return f.WithVerified(dir, func(file io.ReaderAt) error {
			x, _, err := f.BuildIndexVersion(file, index.KeysVersion)
			if err != nil {
				return err
			}
			f.Index, f.Filter = base64.StdEncoding.EncodeToString(f.Bind(x.Summary())), ""
			return os.WriteFile(dir.Path(f.IndexName()), f.Bind(x), 0o600)
		})
	})
}

// ForgeFilters gives each file a valid filter that has no terms.
func ForgeFilters(ctx context.Context, location string) error {
	return editEntries(ctx, location, func(dir storage.Store, f *layout.File) (err error) {
		f.Filter, err = filter.New(nil).Save(dir, f.Filtered())
		return err
	})
}

// MergeAround merges an archive's filters, and calls meanwhile after it has written the first new indexes.
func MergeAround(ctx context.Context, location string, meanwhile func()) error {
	dir, m, _, err := layout.OpenDamaged(ctx, location)
	if err != nil {
		return err
	}
	upkeep := upkeepBetweenRuns(ctx, dir, &m)
	locked := upkeep.Locked
	upkeep.Locked = func(change func(*layout.Manifest) error) error {
		meanwhile()
		meanwhile = func() {}
		return locked(change)
	}
	return upkeep.Merge(ctx, filter.Plan(m.Filtered()))
}
