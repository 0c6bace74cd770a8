package repo

import (
	"bytes"
	"compress/gzip"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"io"
	"sync"
	"time"

	kopia "github.com/kopia/kopia/repo"
	"github.com/kopia/kopia/repo/content"
	"github.com/kopia/kopia/repo/content/index"
	"github.com/kopia/kopia/repo/manifest"
	"github.com/kopia/kopia/repo/object"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/core/model"
)

// entry is a kopia manifest as it is stored. Of the entries with one ID, the latest counts.
type entry struct {
	ID       string            `json:"id"`
	Labels   map[string]string `json:"labels"`
	Modified time.Time         `json:"modified"`
	Deleted  bool              `json:"deleted,omitempty"`
	Data     json.RawMessage   `json:"data"`
}

// batch is the entries of one commit. It is stored as one content, which is kopia's term for a deduplicated block.
type batch struct {
	Entries []entry `json:"entries"`
}

// catalog is the repository's manifests at one instant.
//
// kopia's manifest manager is not used, because it writes when it reads, fails completely if one batch is damaged, and
// cannot replace a manifest under the same ID.
type catalog struct {
	now     func() time.Time
	entries map[string]entry
	batches []content.ID
	// damaged are the batches that could not be read, with the reasons.
	damaged map[content.ID]error
}

// entryID derives the ID of an entry, so that two nodes that write the same thing create one entry.
func entryID(kind, name string) string {
	sum := sha256.Sum256([]byte(kind + "\x00" + name))
	return hex.EncodeToString(sum[:16])
}

// loadCatalog reads the catalog. It also refreshes kopia's index, so that the commits of other processes become
// visible.
func (t *target) loadCatalog(ctx context.Context) (*catalog, error) {
	if err := t.makeCache(); err != nil {
		return nil, t.indexError(ctx, err)
	}
	if err := t.repo.Refresh(ctx); err != nil {
		return nil, t.indexError(ctx, err)
	}
	c := &catalog{now: t.store.settings.now, entries: map[string]entry{}, damaged: map[content.ID]error{}}
	var mu sync.Mutex
	all := content.IterateOptions{Range: index.PrefixRange(manifest.ContentPrefix), Parallel: readers}
	err := t.repo.ContentReader().IterateContents(ctx, all, func(info content.Info) error {
		b, err := t.loadBatch(ctx, info.ContentID)
		mu.Lock()
		defer mu.Unlock()
		if errors.Is(err, backup.ErrCorrupt) {
			c.damaged[info.ContentID] = err
			return nil
		}
		c.batches = append(c.batches, info.ContentID)
		for _, e := range b.Entries {
			if old, ok := c.entries[e.ID]; !ok || e.Modified.After(old.Modified) {
				c.entries[e.ID] = e
			}
		}
		return err
	})
	return c, err
}

func (t *target) loadBatch(ctx context.Context, id content.ID) (batch, error) {
	data, err := t.repo.ContentReader().GetContent(ctx, id)
	if err != nil { // the cached copy may be the damaged one
		if data, err = t.fetch(ctx, id); err != nil {
			return batch{}, err
		}
	}
	var b batch
	r, err := gzip.NewReader(bytes.NewReader(data))
	if err == nil {
		err = json.NewDecoder(io.LimitReader(r, maxContentSize)).Decode(&b)
	}
	if err != nil {
		return batch{}, corruptf("manifest %s is invalid: %v", id, err)
	}
	return b, nil
}

// get decodes an entry into value, and reports whether it exists.
func (c *catalog) get(id string, value any) bool {
	e, ok := c.entries[id]
	return ok && !e.Deleted && json.Unmarshal(e.Data, value) == nil
}

// nextModTime returns a time at which an entry supersedes the current one, even if that came from a node with a faster
// clock.
func (c *catalog) nextModTime(id string) time.Time {
	now := c.now().UTC()
	if last := c.entries[id].Modified; !now.After(last) {
		return last.Add(time.Nanosecond)
	}
	return now
}

func (c *catalog) newEntry(id string, labels map[string]string, value any) entry {
	return entry{ID: id, Labels: labels, Modified: c.nextModTime(id), Data: mustJSON(value)}
}

func (c *catalog) tombstone(id string) entry {
	return entry{ID: id, Modified: c.nextModTime(id), Deleted: true}
}

func mustJSON(value any) []byte {
	data, err := json.Marshal(value)
	if err != nil {
		panic(err) // the package's own types always encode
	}
	return data
}

// writeBatch adds entries to a session. They become visible together, when it is flushed.
func writeBatch(ctx context.Context, w kopia.RepositoryWriter, entries []entry) error {
	if len(entries) == 0 {
		return nil
	}
	var data bytes.Buffer
	zw := gzip.NewWriter(&data)
	zw.Comment = rand.Text() // a batch must never be deduplicated against one that is being deleted
	if err := errors.Join(json.NewEncoder(zw).Encode(batch{entries}), zw.Close()); err != nil {
		return err
	}
	if data.Len() > maxPiece { // a batch must be one content
		half := len(entries) / 2
		if half == 0 {
			return model.Invalidf("notes", "the text is too long")
		}
		return errors.Join(writeBatch(ctx, w, entries[:half]), writeBatch(ctx, w, entries[half:]))
	}
	out := w.NewObjectWriter(ctx, object.WriterOptions{Prefix: manifest.ContentPrefix, Splitter: wholeSplitter})
	defer out.Close()
	if _, err := data.WriteTo(out); err != nil {
		return err
	}
	_, err := out.Result()
	return err
}

// session calls f with a writer, and commits what it wrote if it succeeds.
func (t *target) session(ctx context.Context, f func(context.Context, kopia.DirectRepositoryWriter) error) error {
	return kopia.DirectWriteSession(ctx, t.repo, kopia.WriteSessionOptions{Purpose: client}, f)
}

// commit changes the catalog atomically.
func (t *target) commit(ctx context.Context, entries ...entry) error {
	return t.session(ctx, func(ctx context.Context, w kopia.DirectRepositoryWriter) error {
		return writeBatch(ctx, w, entries)
	})
}
