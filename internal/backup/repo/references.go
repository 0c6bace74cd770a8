package repo

import (
	"context"
	"errors"
	"slices"
	"sync"

	"github.com/kopia/kopia/repo/content"
	"github.com/kopia/kopia/repo/object"
	"golang.org/x/sync/errgroup"
)

// checkReferences returns errStale if garbage collection has deleted a content (a deduplicated block) that the backup
// needs. It skips the segments inherited from earlier backups that are still in the catalog, which cannot have been
// collected.
func (p *pass) checkReferences(ctx context.Context, c *catalog, root object.ID) error {
	workers, ctx := errgroup.WithContext(ctx)
	workers.SetLimit(readers)
	check := &referenceCheck{target: p.target, workers: workers}
	listed := c.records()
	for _, parent := range p.parents {
		if now, ok := listed[parent.name()]; ok && now.root == parent.root {
			for _, s := range parent.segments {
				check.seen.Store(s.Object, true)
			}
		}
	}
	for _, f := range slices.Concat(p.record.Files, p.record.Disks, p.record.Tree, []part{{Object: root}}) {
		workers.Go(func() error { return check.object(ctx, f.Object) })
	}
	return workers.Wait()
}

type referenceCheck struct {
	target  *target
	workers *errgroup.Group
	// seen has the indirect objects that need no further check.
	seen sync.Map
}

func (c *referenceCheck) object(ctx context.Context, id object.ID) error {
	if contentID, _, direct := id.ContentID(); direct {
		info, err := c.target.repo.ContentInfo(ctx, contentID)
		if errors.Is(err, content.ErrContentNotFound) || err == nil && info.Deleted {
			return errStale
		}
		return err
	}
	if _, seen := c.seen.LoadOrStore(id, true); seen {
		return nil
	}
	index, _ := id.IndexObjectID()
	if err := c.object(ctx, index); err != nil {
		return err
	}
	spans, err := c.target.spans(ctx, id, -1, 0)
	for i := 0; err == nil && i < len(spans); i++ {
		if i > 0 && spans[i].Object == spans[i-1].Object {
			continue // zeroes, of which a thin disk has many
		}
		child := func() error { return c.object(ctx, spans[i].Object) }
		if _, indirect := spans[i].Object.IndexObjectID(); !indirect || !c.workers.TryGo(child) {
			err = child()
		}
	}
	return err
}
