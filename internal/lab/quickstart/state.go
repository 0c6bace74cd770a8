package quickstart

import (
	"cmp"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
)

// state is what a later run cannot read from the cluster. It is saved before the cluster is changed, for root only.
type state struct {
	Password string `json:"password"`
	// Storage is the back end that was chosen last.
	Storage string `json:"storage"`
	// Guests has the ID of the probe guest (the lab's test VM) on each back end.
	Guests map[string]model.VMID `json:"guests"`
	// Container is the probe container, which is on the shared directory.
	Container model.VMID `json:"container,omitempty"`
	// Images and Internet are the options that were chosen last.
	Images   string `json:"images,omitempty"`
	Internet bool   `json:"internet,omitempty"`
}

func (s *setup) statePath() string { return filepath.Join(s.lab.SetupDir(), "quickstart.json") }

// loadState reads the state, completes it and selects the back end.
func (s *setup) loadState() error {
	text, err := os.ReadFile(s.statePath())
	if err == nil {
		err = json.Unmarshal(text, &s.state)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("read %s: %w; delete the file and run the command again", s.statePath(), err)
	}
	s.state.Password = cmp.Or(s.state.Password, rand.Text())
	s.state.Storage = cmp.Or(s.Storage, s.state.Storage)
	s.state.Images = cmp.Or(s.Images, s.state.Images, ImagesFromPublisher)
	if s.Internet != nil {
		s.state.Internet = *s.Internet
	}
	if s.state.Guests == nil {
		s.state.Guests = map[string]model.VMID{}
	}
	if s.backend, err = findBackend(s.state.Storage); err != nil {
		return err
	}
	return s.saveState()
}

func (s *setup) saveState() error {
	text, err := json.MarshalIndent(s.state, "", "  ")
	if err != nil {
		return err
	}
	return sys.WriteFile(s.statePath(), append(text, '\n'))
}
