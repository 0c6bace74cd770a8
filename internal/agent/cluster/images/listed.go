package images

import (
	"bytes"
	"context"
	"encoding/json"
	"slices"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/catalog"
)

const (
	// listedPrefix + a source's origin is the store key that lists the images in that source's index. With this list, a
	// node that cannot read the index still finds the cached copies, and knows which names it must not take from
	// another source.
	listedPrefix = "images/listed/"
	// maxListed bounds that value. It is enough for several thousand images.
	maxListed = 256 << 10
)

// listedImage has the fields that are needed to create a guest from a cached image.
type listedImage struct {
	Name  string `json:"name"`
	Kind  string `json:"kind"`
	User  string `json:"user,omitempty"`
	NoSSH bool   `json:"no-ssh,omitempty"`
	CPU   string `json:"cpu,omitempty"`
}

// listed returns the value for catalog.Source.Listed.
func (s *Service) listed(source catalog.Source) []catalog.Image {
	origin := source.Origin()
	kv, _ := s.Cache.Snapshot().Get(listedPrefix + origin)
	var rows []listedImage
	if json.Unmarshal(kv.Value, &rows) != nil {
		return nil
	}
	images := make([]catalog.Image, len(rows))
	for n, r := range rows {
		images[n] = catalog.Image{
			Name: r.Name, Kind: r.Kind, Title: r.Name, User: r.User, NoSSH: r.NoSSH, CPU: r.CPU,
			Source: source.Name, Origin: origin,
		}
	}
	return images
}

// publishListed writes the images of an index to the store for the other nodes. If that fails, the next read of the
// index retries.
func (s *Service) publishListed(ctx context.Context, source catalog.Source, images []catalog.Image) {
	rows := make([]listedImage, len(images))
	for n, i := range images {
		rows[n] = listedImage{Name: i.Name, Kind: i.Kind, User: i.User, NoSSH: i.NoSSH, CPU: i.CPU}
	}
	key, value := listedPrefix+source.Origin(), state.MustJSON(rows)
	op := store.Put(key, value)
	if len(value) > maxListed {
		op, value = store.Delete(key), nil
	}
	if old, _ := s.Cache.Snapshot().Get(key); !bytes.Equal(old.Value, value) {
		_ = s.compareAndSwap(ctx, old.ModRevision, op)
	}
}

// compareAndSwap writes a key if it is still at a revision, and waits until the store cache has the write.
func (s *Service) compareAndSwap(ctx context.Context, revision int64, op store.Op) error {
	ctx, cancel := context.WithTimeout(ctx, state.QuorumTimeout)
	defer cancel()
	next, err := s.Store.Txn(ctx, store.Txn{If: []store.Cond{{Key: op.Key, Revision: revision}}, Then: []store.Op{op}})
	if err != nil {
		return err
	}
	return s.Cache.Await(ctx, next)
}

// pruneListed removes the lists of former sources. If that fails, the next change of a source retries.
func (s *Service) pruneListed(ctx context.Context) {
	all, _, _ := s.Store.List(ctx, listedPrefix, store.Linearizable)
	sources, err := s.sources()
	for _, kv := range all {
		owns := func(source catalog.Source) bool { return kv.Key == listedPrefix+source.Origin() }
		if err == nil && !slices.ContainsFunc(sources, owns) {
			err = s.compareAndSwap(ctx, kv.ModRevision, store.Delete(kv.Key))
		}
	}
}
