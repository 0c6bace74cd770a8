// Package journal records the operations on a node that must be finished or undone after a crash.
//
// An operation writes its [Entry] before the first step that leaves something behind, and deletes it after the last
// one. An entry that outlives its operation is found by [Replay] or [Journal.ReplayExisting], which call the
// component's recovery function until that has deleted it. Recovery functions are idempotent, because they can be
// interrupted too. What to finish and what to undo is their decision.
//
// An entry is one file, which is replaced atomically. A journal in the node's state directory survives a reboot; one
// in its run directory survives only a restart of the agent. The package does not lock: callers hold the guest's lock.
package journal

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
)

// Journal has the entries of one kind of operation. A record of type string is stored as it is, and any other as JSON.
type Journal[T any] struct {
	// Dir is created with the first entry.
	Dir string
	// Suffix ends the names of the entries' files, so that Dir can have other files too.
	Suffix string
}

// Entry is the location of one operation's record, which need not exist.
type Entry[T any] struct {
	Guest model.VMID
	Path  string
}

// Of returns the entry for an operation that runs at most once per guest at a time.
func (j Journal[T]) Of(id model.VMID) Entry[T] {
	return Entry[T]{id, filepath.Join(j.Dir, id.String()+j.Suffix)}
}

// OfRun returns the entry of an operation that may start again before an earlier run has been cleaned up. token
// identifies the run.
func (j Journal[T]) OfRun(id model.VMID, token string) Entry[T] {
	return Entry[T]{id, filepath.Join(j.Dir, id.String()+"-"+token+j.Suffix)}
}

// Entries returns the entries that exist.
func (j Journal[T]) Entries() (all []Entry[T]) {
	files, _ := os.ReadDir(j.Dir) // a missing directory means that there are no entries
	for _, f := range files {
		name, ok := strings.CutSuffix(f.Name(), j.Suffix)
		name, _, _ = strings.Cut(name, "-")
		if id, err := model.ParseVMID(name); ok && err == nil {
			all = append(all, Entry[T]{id, filepath.Join(j.Dir, f.Name())})
		}
	}
	return all
}

// Put replaces the record durably.
func (e Entry[T]) Put(record T) error {
	if text, ok := any(record).(string); ok {
		return sys.WriteFile(e.Path, []byte(text))
	}
	data, err := json.Marshal(record)
	if err != nil {
		return fmt.Errorf("write %s: %w", e.Path, err)
	}
	return sys.WriteFile(e.Path, data)
}

// Get returns the record. found is false if there is none, or if err is not nil.
func (e Entry[T]) Get() (record T, found bool, err error) {
	data, err := os.ReadFile(e.Path)
	if errors.Is(err, fs.ErrNotExist) {
		return record, false, nil
	} else if err != nil {
		return record, false, err
	}
	if text, ok := any(&record).(*string); ok {
		*text = string(data)
	} else if err := json.Unmarshal(data, &record); err != nil {
		return *new(T), false, fmt.Errorf("read %s: %w", e.Path, err)
	}
	return record, true, nil
}

// Delete removes the record durably, if there is one.
func (e Entry[T]) Delete() error { return sys.RemoveFile(e.Path) }
