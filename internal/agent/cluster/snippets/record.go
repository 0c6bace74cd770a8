package snippets

import (
	"fmt"
	"strings"

	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/storage"
)

// Prefix begins all keys of this package. Treat their values as secrets.
const Prefix = "snippet/"

// Keys of the store.
const (
	recordPrefix = Prefix + "guest/" // + vmid + "/" + volume: record
	dataPrefix   = Prefix + "data/"  // + digest: the content, once for all guests
	// sequenceKey is compared and written by every transaction that adds or removes content or a reference to it.
	sequenceKey = Prefix + "sequence"
)

const (
	// maxTotal bounds all copies together: every node keeps them in memory and in each configuration snapshot.
	maxTotal = 16 << 20
	// maxUnmanaged is the total up to which guests outside HA get copies, so that they leave space for HA resources.
	maxUnmanaged = 8 << 20
)

// content identifies a version of a snippet.
type content struct {
	// Digest is the SHA-256 sum in hex. It is empty for a file that is too large.
	Digest     string `json:"digest,omitempty"`
	Size       int64  `json:"size"`
	Executable bool   `json:"executable,omitempty"`
}

func (c content) tooLarge() bool { return c.Size > storage.MaxSnippet }

// record says which content a snippet volume has for one guest. The content itself is in the store too, unless it
// exceeds a limit.
type record struct {
	content
	// Source is the node that has the original.
	Source string `json:"source"`
	// Owner is the node that last owned the guest. OwnerStamp is the last file.stamp of that node's file, if it has had
	// one.
	Owner      string `json:"owner"`
	OwnerStamp string `json:"owner_stamp,omitempty"`
}

// follow returns the record updated from f if node has the original, wherever the guest is. Deleting the original
// changes nothing.
func (r record) follow(node string, f file) record {
	if r.Source == node {
		return r.withOriginal(node, f)
	}
	return r
}

// next is follow for the node that owns the guest. That node's file f also becomes the original if there is no stored
// copy, or if f was created or changed while the guest was on the node. When the guest has just arrived, an existing
// file becomes the original unless keepCopy is set. It is set for HA resources, because the file may be outdated or
// another guest's, and no user reviews a failover.
func (r record) next(node string, f file, stored, keepCopy bool) record {
	arrived := r.Owner != node
	if !stored || arrived && !keepCopy || !arrived && f.stamp != r.OwnerStamp {
		r = r.withOriginal(node, f)
	}
	if arrived || f.exists() {
		r.Owner, r.OwnerStamp = node, f.stamp
	}
	return r.follow(node, f)
}

func (r record) withOriginal(node string, f file) record {
	if f.exists() {
		r.content, r.Source = f.content, node
	}
	return r
}

func recordKey(id model.VMID, volume string) string { return recordPrefix + id.String() + "/" + volume }

func parseRecordKey(key string) (id model.VMID, volume string) {
	number, volume, _ := strings.Cut(strings.TrimPrefix(key, recordPrefix), "/")
	id, _ = model.ParseVMID(number) // 0 is no guest's ID
	return id, volume
}

// recordIn returns a guest's record. One that cannot be decoded is logged, counts as empty and is then replaced.
func recordIn(snap storecache.Snapshot, id model.VMID, volume string) storecache.Record[record] {
	r, err := storecache.Get[record](snap, recordKey(id, volume))
	if err != nil {
		r.Value = record{}
	}
	return r
}

func isStored(snap storecache.Snapshot, c content) bool {
	_, ok := snap.Get(dataPrefix + c.Digest)
	return ok
}

func usedBytes(snap storecache.Snapshot) (n int64) {
	for kv := range snap.All(dataPrefix) {
		n += int64(len(kv.Value))
	}
	return n
}

// whyNoCopy explains why the store does not have some content.
func whyNoCopy(c content) string {
	const remedy = "; move the file to a shared storage"
	if c.tooLarge() {
		return fmt.Sprintf("it is larger than %s, the limit for a snippet that follows its guest%s",
			units.FormatBytes(storage.MaxSnippet), remedy)
	}
	return fmt.Sprintf("the cluster's copies of local snippets have reached their limit of %s, or %s for a guest "+
		"outside HA%s", units.FormatBytes(maxTotal), units.FormatBytes(maxUnmanaged), remedy)
}
