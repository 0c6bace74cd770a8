package dump_test

import (
	"bytes"
	"compress/gzip"
	"errors"
	"io"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"sauh.dev/sauh/internal/cluster/dump"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/testutil"
)

// A dump with overwritten bytes is refused, or is read as it was written.
func FuzzDamage(f *testing.F) {
	f.Add("config/a", []byte("\xfetext\n"), uint16(0), []byte{}, true)
	f.Add("\xff", []byte{0, 0xfe}, uint16(40), []byte("2"), false)
	f.Fuzz(func(t *testing.T, key string, value []byte, at uint16, damage []byte, compressed bool) {
		want := dump.Dump{KVs: []store.KV{{Key: "k" + key, Value: value, CreateRevision: 1, ModRevision: 2}}}
		var file bytes.Buffer
		testutil.Must(t, dump.Write(&file, want))
		data := file.Bytes()
		if !compressed {
			data = testutil.Value(io.ReadAll(testutil.Value(gzip.NewReader(&file))(t)))(t)
		}
		copy(data[int(at)%len(data):], damage)
		got, err := dump.Read(bytes.NewReader(data))
		if len(damage) > 0 && (errors.Is(err, dump.ErrDamaged) || errors.Is(err, dump.ErrNewer)) {
			return
		}
		testutil.Must(t, err)
		if diff := cmp.Diff(want, got, cmpopts.EquateEmpty()); diff != "" {
			t.Error(diff)
		}
	})
}
