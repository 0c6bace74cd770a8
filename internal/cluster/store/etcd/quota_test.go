package etcd

import (
	"bytes"
	"errors"
	"fmt"
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/etcdserverpb"

	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

// fillStore writes large values until the store refuses one. Each write must be stored exactly if it was acknowledged.
func fillStore(t *testing.T, s *Server, key func(i int) string) {
	t.Helper()
	revisions := map[string]int64{}
	for i := 0; ; i++ {
		k, value := key(i), bytes.Repeat([]byte{byte(i)}, 512<<10)
		revision, err := s.Txn(t.Context(), store.Txn{
			If: []store.Cond{{Key: k, Revision: revisions[k]}}, Then: []store.Op{store.Put(k, value)},
		})
		if err == nil {
			revisions[k] = revision
			s.etcd.Server.Backend().ForceCommit() // the quota counts only what is committed
			continue
		}
		if !errors.Is(err, model.ErrUnavailable) || !strings.Contains(err.Error(), "size limit") {
			t.Fatalf("write %d: %v", i, err)
		}
		if kv, _ := s.Get(t.Context(), k, store.Linearizable); kv.ModRevision != revisions[k] {
			t.Fatalf("the refused write of %s was stored", k)
		}
		return
	}
}

func awaitWritable(t *testing.T, s *Server, key string) {
	t.Helper()
	testutil.Eventually(t, "a write succeeds", func() bool {
		_, err := s.Txn(t.Context(), store.Txn{If: []store.Cond{{Key: key}}, Then: []store.Op{store.Put(key, nil)}})
		return err == nil || errors.Is(err, store.ErrConflict)
	})
}

func TestAQuotaAlarmClearsItself(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3)
	for i := range c.configs {
		c.configs[i].QuotaBytes = 4 << 20
	}
	c.start(t, 0, 1, 2)
	s := c.servers[0]
	<-s.Ready()
	// The alarm of a member that is gone must not block the others.
	_, err := s.etcd.Server.Alarm(t.Context(), &etcdserverpb.AlarmRequest{
		Action: etcdserverpb.AlarmRequest_ACTIVATE, MemberID: 1, Alarm: etcdserverpb.AlarmType_NOSPACE,
	})
	noError(t, err)
	awaitWritable(t, s, "first")

	fillStore(t, s, func(int) string { return "large" })
	awaitWritable(t, s, "second")
	for _, s := range c.servers {
		testutil.Eventually(t, s.name+" sees no alarm", func() bool {
			alarms, err := s.quotaAlarms(t.Context())
			return err == nil && len(alarms) == 0 && !s.Usage().Alarm
		})
	}
}

func TestFullStoreAcceptsWritesWithLargerQuota(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 1)
	c.configs[0].QuotaBytes = 4 << 20
	c.start(t, 0)
	s := c.servers[0]
	<-s.Ready()
	for round := 0; s.reclaim(t.Context(), new(int64), false) == nil; round++ {
		fillStore(t, s, func(i int) string { return fmt.Sprint("large/", round, "/", i) })
	}
	if !s.Usage().Alarm {
		t.Errorf("got %+v, want the alarm to stay", s.Usage())
	}
	c.stop(t, 0)
	c.configs[0].QuotaBytes *= 2
	c.start(t, 0)
	awaitWritable(t, c.servers[0], "small")
}
