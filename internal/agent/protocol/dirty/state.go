package dirty

import (
	"bytes"
	"context"
	"crypto/rand"
	"io"

	"sauh.dev/sauh/internal/agent/protocol/snapsync"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/vm/block"
)

// State adapts a small volume that QEMU does not write, such as a TPM's state, to snapsync.Cycle. Its changes are not
// tracked, so each cycle sends all of it. [Snapshot] reads it.
type State struct {
	snapsync.Storage
	// Read returns the volume's whole content.
	Read func(ctx context.Context) ([]byte, error)

	at      storage.Mark
	content []byte
}

var _ snapsync.Storage = (*State)(nil)

func (s *State) snapshot(ctx context.Context, snapshot string) (err error) {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout) // the guest is paused
	defer cancel()
	s.at = storage.Mark{Snapshot: snapshot, ID: rand.Text()}
	s.content, err = ReadStable(ctx, s.Read)
	return err
}

// ReadStable repeats read until it returns the same content twice, because another program may be in the middle of a
// write.
func ReadStable(ctx context.Context, read func(context.Context) ([]byte, error)) ([]byte, error) {
	content, err := read(ctx)
	for before := []byte(nil); err == nil && !bytes.Equal(before, content); {
		before = content
		content, err = read(ctx)
	}
	return content, err
}

// Lineage implements storage.Replicator. It is empty, because no changes are tracked.
func (s *State) Lineage(context.Context, string) (storage.Lineage, error) {
	return storage.Lineage{}, nil
}

// SendSince implements storage.Replicator for the newest snapshot.
func (s *State) SendSince(_ context.Context, volume, _, to string, w io.Writer) error {
	if to != s.at.Snapshot {
		return model.Errorf(storage.ErrNotFound, "the content of %s at %s is no longer known", volume, to)
	}
	out, err := storage.WriteChanges(w, storage.Changes{To: s.at, Size: int64(len(s.content))})
	zeroes := make([]byte, block.Granularity)
	for at := 0; at < len(s.content) && err == nil; at += block.Granularity {
		part := s.content[at:min(at+block.Granularity, len(s.content))]
		if !bytes.Equal(part, zeroes[:len(part)]) {
			err = out.Part(int64(at), part)
		}
	}
	if err != nil {
		return err
	}
	return out.End()
}

// Snapshots implements storage.Snapshotter.
func (s *State) Snapshots(context.Context, string) ([]string, error) { return nil, nil }

// DeleteSnapshot implements storage.Snapshotter: there is nothing to delete.
func (s *State) DeleteSnapshot(context.Context, string, string) error { return nil }
