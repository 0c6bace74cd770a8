package etcd

import (
	"bytes"
	"testing"
	"time"

	"sauh.dev/sauh/internal/cluster/store"
)

func TestRewritingLargeValueDoesNotFillStore(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 1)
	c.start(t, 0)
	s := c.servers[0]
	<-s.Ready()
	revision := int64(0)
	for i := range 3 * minHistory {
		var err error
		value := bytes.Repeat([]byte{byte(i)}, 100<<10)
		if revision, err = s.Txn(t.Context(), store.Txn{
			If: []store.Cond{{Key: "large", Revision: revision}}, Then: []store.Op{store.Put("large", value)},
		}); err != nil {
			t.Fatal(err)
		}
	}
	s.etcd.Server.Backend().ForceCommit()
	before := s.etcd.Server.Backend().SizeInUse()
	if kept := s.trim(0, before+1); kept != 0 || s.etcd.Server.Backend().SizeInUse() != before {
		t.Error("a value below the limit was trimmed")
	}
	kept := s.trim(0, 1<<20)
	// pages that a reader has open are freed one commit later
	for start := time.Now(); kept > before/2; kept = s.trim(kept, 1<<20) {
		if time.Since(start) > hangTimeout {
			t.Fatalf("of %d bytes %d are left", before, kept)
		}
		s.etcd.Server.Backend().ForceCommit()
	}
	if kv, err := s.Get(t.Context(), "large", store.Linearizable); err != nil || kv.ModRevision != revision {
		t.Errorf("the value itself is at revision %d, %v", kv.ModRevision, err)
	}
}
