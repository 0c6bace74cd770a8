// Package history keeps a node's metric series in memory and in files, so that they survive an agent restart. The agent
// decides what is measured and when, and the API serves the series.
//
// Invariant: files are written atomically and rarely. A power loss costs at most 30 minutes of history, except as
// described at [DB.Save]. Start reading at [DB].
package history

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"time"

	"sauh.dev/sauh/internal/core/rrd"
	"sauh.dev/sauh/internal/host/sys"
)

const (
	// saveAfter is how long measurements stay only in memory. The files of 20 guests take 7 MB after a month.
	saveAfter = 30 * time.Minute
	// forgetAfter is the age at which an unwanted file is removed. A guest may migrate back on the same day.
	forgetAfter = 24 * time.Hour
)

// DB holds one history per name. A name, such as "qemu/100", is also the relative path of the file. DB is safe for
// concurrent use.
type DB struct {
	dir string
	log *slog.Logger

	mu  sync.Mutex
	all map[string]*history // the recently used histories; guarded by mu
}

type history struct {
	series rrd.Series
	dirty  bool      // has unsaved measurements
	saved  time.Time // time of the last save or load
}

// Open returns the DB whose files are in dir, which need not exist.
func Open(dir string, log *slog.Logger) *DB {
	return &DB{dir: dir, log: log, all: map[string]*history{}}
}

// Add records measurements taken at now; see [rrd.Series.Add].
func (b *DB) Add(now time.Time, name string, values map[string]float64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	h := b.load(now, name)
	h.series.Add(now, values)
	h.dirty = true
}

// Rows returns a history; see [rrd.Series.Rows]. Without measurements, the rows have no values.
func (b *DB) Rows(now time.Time, name string, f rrd.Frame, greatest bool) []rrd.Row {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.load(now, name).series.Rows(now, f, greatest)
}

// Export serializes a history for [DB.Import].
func (b *DB) Export(now time.Time, name string) ([]byte, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.load(now, name).series.MarshalBinary()
}

// Import replaces a history with an exported one, but keeps the local measurements from before its start. Damaged data
// is rejected and changes nothing.
func (b *DB) Import(now time.Time, name string, data []byte) error {
	h := &history{dirty: true, saved: now}
	if err := h.series.UnmarshalBinary(data); err != nil {
		return fmt.Errorf("metrics history of %s: %w", name, err)
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	h.series.Prepend(&b.load(now, name).series)
	b.all[name] = h
	return nil
}

// load returns a history, reading it from its file if necessary. b.mu must be held.
func (b *DB) load(now time.Time, name string) *history {
	if h := b.all[name]; h != nil {
		return h
	}
	h := &history{saved: now}
	data, err := os.ReadFile(b.file(name))
	if err == nil {
		err = h.series.UnmarshalBinary(data)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		b.log.Warn("resetting metrics history", "name", name, "err", err)
	}
	b.all[name] = h
	return h
}

func (b *DB) file(name string) string { return filepath.Join(b.dir, filepath.FromSlash(name)) }

// Save writes the history that has gone longest without being saved, if that is at least 30 minutes. It is called every
// few seconds, so the disk gets one small file at a time. At one call per ten seconds, more than 180 histories
// therefore wait longer than 30 minutes.
func (b *DB) Save(now time.Time) {
	b.mu.Lock()
	defer b.mu.Unlock()
	oldest := ""
	for name, h := range b.all {
		if first := b.all[oldest]; first == nil || h.saved.Before(first.saved) {
			oldest = name
		}
	}
	h := b.all[oldest]
	switch {
	case h == nil || now.Sub(h.saved) < saveAfter:
	case h.dirty:
		b.write(now, oldest, h)
	default: // it has no unsaved measurements, so evict it from memory
		delete(b.all, oldest)
	}
}

// Close saves all unsaved histories.
func (b *DB) Close(now time.Time) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for name, h := range b.all {
		if h.dirty {
			b.write(now, name, h)
		}
	}
}

// write is called with b.mu held, so that it cannot recreate a history that Forget has removed.
func (b *DB) write(now time.Time, name string, h *history) {
	data, err := h.series.MarshalBinary()
	if err == nil {
		err = sys.WriteFile(b.file(name), data)
	}
	if h.dirty, h.saved = err != nil, now; err != nil {
		b.log.Warn("cannot save metrics history, keeping it in memory and retrying in 30 minutes", "name", name, "err",
			err)
	}
}

// Forget removes a history.
func (b *DB) Forget(name string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	delete(b.all, name)
	if err := os.Remove(b.file(name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		b.log.Warn("cannot remove metrics history", "name", name, "err", err)
	}
}

// Prune removes the files of unwanted histories a day after their last write.
func (b *DB) Prune(now time.Time, wanted func(name string) bool) {
	err := filepath.WalkDir(b.dir, func(path string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() {
			return err
		}
		name, err := filepath.Rel(b.dir, path)
		if err != nil || wanted(filepath.ToSlash(name)) {
			return err
		}
		info, err := e.Info()
		if err != nil || now.Sub(info.ModTime()) < forgetAfter {
			return err
		}
		return os.Remove(path)
	})
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		b.log.Warn("cannot remove old metrics histories", "err", err)
	}
}
