// Package history keeps what was measured of a node's things in memory and in files, so that it survives the agent. It is told by
// the agent, and shown through the API; what is measured, and when, it does not know.
//
// Invariant: a file is written whole or not at all, and rarely: a node that loses its power has lost half an hour of its histories at most
// ([Book.Save] says when it is more). Start reading with [Book].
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
	// saveAfter is how long measurements are in memory alone. The files of 20 guests are 7 MB after a month.
	saveAfter = 30 * time.Minute
	// forgetAfter is the age of a file at which it goes, if nobody wants it any more. A guest may come back the same day.
	forgetAfter = 24 * time.Hour
)

// Book has a history for each thing, by its name: some words with slashes between them, "qemu/100" say, which is also the path of
// its file. Its methods may be called at the same time.
type Book struct {
	dir string
	log *slog.Logger

	mu  sync.Mutex
	all map[string]*history // those that were asked for lately; guarded by mu
}

type history struct {
	series rrd.Series
	fresh  bool      // has what is not in the file
	saved  time.Time // or read
}

// Open returns the book whose files are in dir, which need not exist.
func Open(dir string, log *slog.Logger) *Book {
	return &Book{dir: dir, log: log, all: map[string]*history{}}
}

// Add takes in what was measured of a thing at now; see [rrd.Series.Add].
func (b *Book) Add(now time.Time, name string, values map[string]float64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	h := b.of(now, name)
	h.series.Add(now, values)
	h.fresh = true
}

// Rows shows a thing's history; see [rrd.Series.Rows]. One that was never measured has rows without values.
func (b *Book) Rows(now time.Time, name string, f rrd.Frame, greatest bool) []rrd.Row {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.of(now, name).series.Rows(now, f, greatest)
}

// Copy is a thing's history in the form that [Book.Take] of another book takes.
func (b *Book) Copy(now time.Time, name string) ([]byte, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.of(now, name).series.MarshalBinary()
}

// Take goes on with a copy. Of what was known of the thing here, that from before the copy began stays. A damaged copy is refused, and changes nothing.
func (b *Book) Take(now time.Time, name string, data []byte) error {
	h := &history{fresh: true, saved: now}
	if err := h.series.UnmarshalBinary(data); err != nil {
		return fmt.Errorf("metrics history of %s: %w", name, err)
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	h.series.Follow(&b.of(now, name).series)
	b.all[name] = h
	return nil
}

// of returns a history that is in memory from now on. b.mu is held.
func (b *Book) of(now time.Time, name string) *history {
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

func (b *Book) file(name string) string { return filepath.Join(b.dir, filepath.FromSlash(name)) }

// Save writes the history that is in memory alone for longest, if that is half an hour. It is called every few seconds: so the disk has one
// small file to write at a time, and more than 180 histories wait longer than half an hour when it is called every ten seconds.
func (b *Book) Save(now time.Time) {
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
	case h.fresh:
		b.write(now, oldest, h)
	default: // somebody has looked at it
		delete(b.all, oldest)
	}
}

// Close writes all that is in memory alone.
func (b *Book) Close(now time.Time) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for name, h := range b.all {
		if h.fresh {
			b.write(now, name, h)
		}
	}
}

// write is called with b.mu held, so that a history that is forgotten meanwhile does not come back.
func (b *Book) write(now time.Time, name string, h *history) {
	data, err := h.series.MarshalBinary()
	if err == nil {
		err = sys.WriteFile(b.file(name), data)
	}
	if h.fresh, h.saved = err != nil, now; err != nil {
		b.log.Warn("cannot save metrics history, keeping it in memory and retrying in 30 minutes", "name", name, "err", err)
	}
}

// Forget removes a thing's history.
func (b *Book) Forget(name string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	delete(b.all, name)
	if err := os.Remove(b.file(name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		b.log.Warn("cannot remove metrics history", "name", name, "err", err)
	}
}

// Tidy removes the files of things that are not wanted any more, a day after they were written last.
func (b *Book) Tidy(now time.Time, wanted func(name string) bool) {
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
