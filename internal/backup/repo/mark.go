package repo

import (
	"context"
	"fmt"
	"sync"

	kopia "github.com/kopia/kopia/repo"
	"github.com/kopia/kopia/repo/content"
	"github.com/kopia/kopia/repo/object"

	"sauh.dev/sauh/internal/storage"
)

// gcMarker wraps the repository for the mark phase of one run of kopia's garbage collection. kopia keeps the union of
// what VerifyObject returns for the files of all snapshots, and would look up every chunk of every backup. A gcMarker
// omits the contents that it has already returned, so the cost depends only on the data that differs between backups.
type gcMarker struct {
	kopia.DirectRepositoryWriter
	// disks names the guest and device of each image. It only selects what an image is compared with.
	disks map[object.ID]string

	mu sync.Mutex
	// visited are the indirect objects whose contents have been returned, and latest has one of them for each disk.
	visited map[object.ID]bool
	latest  map[string]object.ID
	// failure is the first error. Later calls also return it, because visited then has objects whose contents were not
	// returned.
	failure error
}

func newGCMarker(w kopia.DirectRepositoryWriter, c *catalog) *gcMarker {
	m := &gcMarker{
		DirectRepositoryWriter: w,
		disks:                  map[object.ID]string{}, visited: map[object.ID]bool{}, latest: map[string]object.ID{},
	}
	for _, r := range c.records() {
		for _, d := range r.Disks {
			m.disks[d.Object] = r.guest() + "/" + d.Name
		}
	}
	return m
}

// VerifyObject returns at least those contents of an object that no earlier call has returned. It fails if one is
// missing from the index, so that no pack is deleted from which the index could be recovered.
func (m *gcMarker) VerifyObject(ctx context.Context, id object.ID) (used []content.ID, err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	disk := m.disks[id]
	if m.failure == nil {
		m.failure = m.visit(ctx, id, m.latest[disk], &used)
	}
	if disk != "" {
		m.latest[disk] = id
	}
	return used, m.failure
}

// visit adds the contents of id to used, except those that it shares with known, which is empty or has been visited.
func (m *gcMarker) visit(ctx context.Context, id, known object.ID, used *[]content.ID) error {
	if id == known || m.visited[id] {
		return nil
	}
	if contentID, _, direct := id.ContentID(); direct {
		if _, err := m.ContentInfo(ctx, contentID); err != nil {
			return fmt.Errorf("look up chunk %s: %w", contentID, err)
		}
		*used = append(*used, contentID)
		return nil
	}
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	storage.ResetStallTimeout(ctx)
	index, _ := id.IndexObjectID()
	if err := m.visit(ctx, index, object.EmptyID, used); err != nil {
		return err
	}
	spans, err := object.LoadIndexObject(ctx, m.ContentManager(), index)
	var before []span
	if knownIndex, indirect := known.IndexObjectID(); indirect && err == nil {
		before, err = object.LoadIndexObject(ctx, m.ContentManager(), knownIndex)
	}
	for i := 0; err == nil && i < len(spans); i++ {
		switch {
		case i > 0 && spans[i].Object == spans[i-1].Object: // zeroes
		case i < len(before):
			err = m.visit(ctx, spans[i].Object, before[i].Object, used)
		default:
			err = m.visit(ctx, spans[i].Object, object.EmptyID, used)
		}
	}
	m.visited[id] = true
	return err
}
