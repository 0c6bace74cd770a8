package agent

import (
	"context"

	"sauh.dev/sauh/internal/agent/mirror"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// nodeNotesDeps are the dependencies of [nodeNotes].
type nodeNotesDeps struct {
	node   string
	st     store.Store
	mirror *mirror.Mirror
}

// nodeNotes implements api.NodeNotes. The file has the form of a guest's, as in Proxmox VE; what else stands there stays and means nothing.
type nodeNotes struct{ nodeNotesDeps }

// newNodeNotes returns a new [nodeNotes]. It starts nothing.
func newNodeNotes(d nodeNotesDeps) *nodeNotes {
	return &nodeNotes{nodeNotesDeps: d}
}

func (n *nodeNotes) key() string { return model.ConfigPrefix + "nodes/" + n.node + "/config" }

// NodeNote implements api.NodeNotes.
func (n *nodeNotes) NodeNote() (text, digest string, err error) {
	file, _ := n.mirror.Snapshot().Get(n.key())
	conf, err := pveconf.ParseGuest(file.Value)
	if err != nil {
		return "", "", inFile(n.key(), err)
	}
	return conf.Description(), pveconf.Digest(file.Value), nil
}

// SetNodeNote implements api.NodeNotes.
func (n *nodeNotes) SetNodeNote(ctx context.Context, text, digest string) error {
	err := editFile(ctx, n.st, "describe node "+n.node, n.key(), func(old []byte) ([]byte, error) {
		if err := pveconf.CheckDigest(old, digest); err != nil {
			return nil, err
		}
		conf, err := pveconf.ParseGuest(old)
		if err != nil {
			return nil, inFile(n.key(), err)
		}
		err = conf.Set("description", text)
		return conf.Bytes(), err
	})
	if err != nil {
		return err
	}
	return awaitOwn(ctx, n.st, n.mirror, n.key())
}
