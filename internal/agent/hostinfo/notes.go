package hostinfo

import (
	"context"

	"sauh.dev/sauh/internal/agent/mirror"
	"sauh.dev/sauh/internal/agent/state"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// NotesDeps are the dependencies of [Notes].
type NotesDeps struct {
	Node   string
	Store  store.Store
	Mirror *mirror.Mirror
}

// Notes implements api.NodeNotes. The file has the form of a guest's, as in Proxmox VE; what else stands there stays and means nothing.
type Notes struct{ NotesDeps }

// NewNotes returns a new [Notes]. It starts nothing.
func NewNotes(d NotesDeps) *Notes {
	return &Notes{NotesDeps: d}
}

func (n *Notes) key() string { return model.ConfigPrefix + "nodes/" + n.Node + "/config" }

// NodeNote implements api.NodeNotes.
func (n *Notes) NodeNote() (text, digest string, err error) {
	file, _ := n.Mirror.Snapshot().Get(n.key())
	conf, err := pveconf.ParseGuest(file.Value)
	if err != nil {
		return "", "", state.InFile(n.key(), err)
	}
	return conf.Description(), pveconf.Digest(file.Value), nil
}

// SetNodeNote implements api.NodeNotes.
func (n *Notes) SetNodeNote(ctx context.Context, text, digest string) error {
	err := state.EditFile(ctx, n.Store, "update the description of node "+n.Node, n.key(), func(old []byte) ([]byte, error) {
		if err := pveconf.CheckDigest(old, digest); err != nil {
			return nil, err
		}
		conf, err := pveconf.ParseGuest(old)
		if err != nil {
			return nil, state.InFile(n.key(), err)
		}
		err = conf.Set("description", text)
		return conf.Bytes(), err
	})
	if err != nil {
		return err
	}
	return state.AwaitCached(ctx, n.Store, n.Mirror, n.key())
}
