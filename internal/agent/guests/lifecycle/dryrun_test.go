package lifecycle_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/testutil"
)

func TestDryRunDetectsSnippetProblems(t *testing.T) {
	n, _, _ := agenttest.NewStartNode(t)
	dir := filepath.Join(n.StorageFor("local", "images,snippets"), "snippets")
	testutil.Must(t, os.MkdirAll(dir, 0o755))
	testutil.Must(t, os.WriteFile(filepath.Join(dir, "text"), nil, 0o600))
	testutil.Must(t, os.WriteFile(filepath.Join(dir, "script"), nil, 0o700))
	const drive = "ide2: local:200/vm-200-cloudinit.raw,media=cdrom\n"
	for text, want := range map[string]string{
		"hookscript: local:snippets/script":          "",
		"hookscript: local:snippets/text":            "is not executable",
		"hookscript: local:snippets/none":            "does not exist",
		drive + "cicustom: user=local:snippets/text": "",
		drive + "cicustom: user=local:snippets/none": "cicustom: volume local:snippets/none does not exist",
		"cicustom: user=local:snippets/none":         "",
	} {
		conf := testutil.Value(pveconf.ParseGuest([]byte("memory: 32\n" + text + "\n")))(t)
		err := n.Member.Starter.DryRun(t.Context(), 200, conf)
		if (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", text, err, want)
		}
	}
}
