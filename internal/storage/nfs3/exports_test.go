package nfs3

import (
	"errors"
	"testing"

	"github.com/google/go-cmp/cmp"
)

func TestPartialExportListIsRejected(t *testing.T) {
	list := xdr(nil).uint32(1).opaque([]byte("/a")).uint32(1).opaque([]byte("n1")).uint32(0, 1).opaque([]byte("/b")).
		uint32(0, 0)
	got, err := (&reply{rest: list}).exports()
	if diff := cmp.Diff([]Export{{"/a", []string{"n1"}}, {"/b", nil}}, got); diff != "" || err != nil {
		t.Error(diff, err)
	}
	if _, err := (&reply{rest: list[:len(list)-4]}).exports(); !errors.Is(err, errReply) {
		t.Errorf("a truncated list: got %v", err)
	}
}
