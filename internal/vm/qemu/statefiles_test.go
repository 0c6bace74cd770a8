package qemu_test

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/qemu"
)

func TestStateVolumeIsValidatedByContent(t *testing.T) {
	zeros := func(n int) string { return strings.Repeat("\x00", n) }
	// One part of 100 bytes, directly behind the header of 192.
	tpm := "nilmptws\x01\x00\xc0\x00" + "\xc0\x00\x00\x00\x64\x00\x00\x00\x80\x00\x00\x00" + zeros(14*12+100)
	for name, c := range map[string]struct{ key, content, want string }{
		"TPM":              {"tpmstate0", tpm, ""},
		"padded TPM":       {"tpmstate0", tpm + zeros(qemu.TPMStateSize), ""},
		"blank TPM":        {"tpmstate0", zeros(4096), "blank"},
		"truncated TPM":    {"tpmstate0", tpm[:250], "truncated"},
		"truncated header": {"tpmstate0", tpm[:20], "truncated"},
		"file system":      {"tpmstate0", zeros(1024) + "data", "other data than a TPM state"},
		"variables":        {"efidisk0", zeros(40) + "_FVH", ""},
		"short":            {"efidisk0", "x", "other data than UEFI variables"},
	} {
		path := filepath.Join(t.TempDir(), "state")
		testutil.Must(t, os.WriteFile(path, []byte(c.content), 0o600))
		got := ""
		if blank, err := qemu.CheckState(t.Context(), c.key, "nas:state", path); errors.Is(err, model.ErrInvalid) {
			got = err.Error()
		} else if testutil.Must(t, err); blank {
			got = "blank"
		}
		if !strings.Contains(got, c.want) || c.want == "" && got != "" {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}
