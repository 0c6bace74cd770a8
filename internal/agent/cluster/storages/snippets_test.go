package storages_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

func TestASnippetIsPrivateNotExecutableAndKeptWhileInUse(t *testing.T) {
	n := agenttest.NewNode(t)
	dir := n.StorageFor("nas", "images,snippets")
	files, storages := n.Member.Backend.Files, n.Member.Backend.Storages
	upload := func(name, text string) error {
		f := storage.File{Content: storage.Snippets, Name: name, Replace: true}
		return n.Run(files.Upload(t.Context(), "nas", f, api.Checksum{}, strings.NewReader(text)))
	}
	const script = "#!/bin/sh\n"
	testutil.Must(t, upload("hook.sh", script))
	testutil.Must(t, upload("user.yaml", "#cloud-config\n"))
	if info, err := os.Stat(filepath.Join(dir, "snippets/hook.sh")); err != nil || info.Mode() != 0o600 {
		t.Errorf("got %v, %v; want mode 0600", info, err)
	}
	testutil.Must(t, upload("user.yaml", "#cloud-config\nhostname: a\n"))
	if text, err := os.ReadFile(filepath.Join(dir, "snippets/user.yaml")); !strings.Contains(string(text), "hostname") {
		t.Errorf("after the second upload, the snippet contains %q: %v", text, err)
	}
	testutil.Must(t, os.Chmod(filepath.Join(dir, "snippets/hook.sh"), 0o700))
	for want, err := range map[string]error{
		"is executable":            upload("hook.sh", "other"),
		"not a valid snippet name": upload("../hook.sh", script),
		"larger than the limit":    upload("large", strings.Repeat("x", storage.MaxSnippet+1)),
	} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}

	n.Put(model.GuestConfigKey("n1", 100), "memory: 32\nhookscript: nas:snippets/hook.sh\n")
	_, err := storages.DeleteVolume(t.Context(), "nas:snippets/hook.sh")
	testutil.WantError(t, err, model.ErrBusy, "guest 100 or one of its snapshots uses nas:snippets/hook.sh as "+
		"hookscript or in cicustom; remove that reference first")
	testutil.Must(t, n.Run(storages.DeleteVolume(t.Context(), "nas:snippets/user.yaml")))

	left, err := storages.Content(t.Context(), "nas")
	if err != nil || len(left) != 1 || left[0].ID != "nas:snippets/hook.sh" || left[0].Size != int64(len(script)) {
		t.Errorf("got %+v, %v; want only hook.sh", left, err)
	}
}
