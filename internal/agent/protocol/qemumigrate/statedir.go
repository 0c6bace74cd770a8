package qemumigrate

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
)

// StateDir is a StateStore that keeps each state in a file <vmid>.move in a directory.
type StateDir struct {
	Dir string
}

func (d StateDir) file(id model.VMID) string { return filepath.Join(d.Dir, id.String()+".move") }

// Save writes a guest's state atomically.
func (d StateDir) Save(id model.VMID, n LocalState) error {
	b, err := json.Marshal(n)
	if err != nil {
		return fmt.Errorf("save migration state of guest %s: %w", id, err)
	}
	if err := sys.WriteFile(d.file(id), b); err != nil {
		return fmt.Errorf("save migration state of guest %s: %w", id, err)
	}
	return nil
}

// Load reads a guest's state. It returns model.ErrNotFound if there is none.
func (d StateDir) Load(id model.VMID) (LocalState, error) {
	b, err := os.ReadFile(d.file(id))
	if errors.Is(err, fs.ErrNotExist) {
		return LocalState{}, model.Errorf(model.ErrNotFound, "guest %s has no saved migration state", id)
	}
	if err != nil {
		return LocalState{}, fmt.Errorf("load migration state of guest %s: %w", id, err)
	}
	var n LocalState
	if err := json.Unmarshal(b, &n); err != nil {
		return LocalState{}, fmt.Errorf("load migration state of guest %s: %w", id, err)
	}
	return n, nil
}

// Remove deletes a guest's state, if it exists.
func (d StateDir) Remove(id model.VMID) error {
	if err := os.Remove(d.file(id)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("remove migration state of guest %s: %w", id, err)
	}
	return nil
}
