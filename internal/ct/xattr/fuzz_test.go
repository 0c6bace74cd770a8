package xattr

import (
	"bytes"
	"errors"
	"testing"

	"sauh.dev/sauh/internal/core/model"
)

// An ACL that was restored from an archive is the same after the next backup and restore.
func FuzzACL(f *testing.F) {
	f.Add("user::rw-\nuser:1000:r-x # effective\ngroup::r--,group:staff:rwx:50\nmask::rwx\nother::---\n")
	f.Fuzz(func(t *testing.T, text string) {
		acl, err := parseACL(text)
		if err != nil {
			if !errors.Is(err, model.ErrInvalid) {
				t.Errorf("got %v, want ErrInvalid", err)
			}
			return
		}
		if again, err := parseACL(formatACL(acl)); err != nil || !bytes.Equal(again, acl) {
			t.Errorf("%q is printed as %q, which is read as %q: %v", text, formatACL(acl), formatACL(again), err)
		}
	})
}
