package repo

import (
	"context"
	"encoding/json"

	"github.com/kopia/kopia/repo/content"
	"github.com/kopia/kopia/repo/object"
)

// An image is a kopia object with two levels of indexes: it consists of segments, and a segment of chunks.
const (
	// chunkSize is the unit of deduplication, and what a backup reads for the smallest change.
	chunkSize = 128 << 10
	// segmentSize is what one index of chunks covers. An incremental backup reads and writes only those that changed.
	segmentSize = 64 << 20
	// maxPiece is the largest data that is stored as one content. Larger files, indexes and runs of zeroes are split.
	maxPiece = 4 << 20
	// wholeSplitter makes one content of up to maxPiece bytes.
	wholeSplitter = "FIXED-8M"

	indexPrefix     content.IDPrefix = "x"
	directoryPrefix content.IDPrefix = "k"
	indexStream                      = "kopia:indirect"
	// maxDepth limits the nesting of indexes in a repository, which is not trusted.
	maxDepth = 4
)

// span is a range of an object, and the object that has its data.
type span = object.IndirectObjectEntry

type indexObject struct {
	Stream  string `json:"stream"`
	Entries []span `json:"entries"`
}

// indirect returns the ID of the object that an index describes.
func indirect(index object.ID) (object.ID, error) { return object.ParseID("I" + index.String()) }

func pieces(size, unit int64) int64 { return (size + unit - 1) / unit }

// spans reads the index of an indirect object, and checks that it has no gaps. A negative size is not checked.
func (t *target) spans(ctx context.Context, id object.ID, size int64, depth int) ([]span, error) {
	indexID, ok := id.IndexObjectID()
	if !ok {
		return nil, corruptf("object %s has no index", id)
	}
	data, err := t.load(ctx, indexID, depth+1)
	if err != nil {
		return nil, err
	}
	var index indexObject
	valid := json.Unmarshal(data, &index) == nil
	var end int64
	for _, s := range index.Entries {
		valid = valid && s.Start == end && end+s.Length > end
		end += s.Length
	}
	if !valid || size >= 0 && end != size {
		return nil, corruptf("index %s is invalid", id)
	}
	return index.Entries, nil
}

// load reads a whole object of at most maxContentSize bytes.
func (t *target) load(ctx context.Context, id object.ID, depth int) ([]byte, error) {
	if contentID, _, direct := id.ContentID(); direct {
		return t.fetch(ctx, contentID)
	}
	if depth > maxDepth {
		return nil, corruptf("index %s is nested too deeply", id)
	}
	spans, err := t.spans(ctx, id, -1, depth)
	if err != nil {
		return nil, err
	}
	var all []byte
	for _, s := range spans {
		data, err := t.load(ctx, s.Object, depth+1)
		if err != nil {
			return nil, err
		}
		if int64(len(data)) != s.Length || len(all)+len(data) > maxContentSize {
			return nil, corruptf("index %s is invalid", id)
		}
		all = append(all, data...)
	}
	return all, nil
}
