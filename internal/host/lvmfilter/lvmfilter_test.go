package lvmfilter

import (
	"os"
	"path/filepath"
	"testing"

	"sauh.dev/sauh/internal/testutil"
)

func TestReadFindsTheFilterInEffect(t *testing.T) {
	const stock = "devices {\n\t# global_filter = [ \"a|.*|\" ]\n\tfilter = [ \"r|.*|\" ]\n}\n"
	for name, c := range map[string]struct {
		main, local string
		want        State
	}{
		"no LVM": {"", "", State{}},
		"stock":  {stock, "local {\n}\n", State{Installed: true}},
		"added":  {stock, "local {\n}\n" + Section, State{true, LocalFile, true}},
		"allowlist": {
			"devices { global_filter = [ \"a|^/dev/sd[a-c]|\", # ]\n \"r/.*/\" ] }", "", State{true, mainFile, true},
		},
		"only ZFS":  {`devices { global_filter = "r|/dev/zd.*|" dir = "r|rbd|" }`, "", State{true, mainFile, false}},
		"accepted":  {`devices { global_filter = [ "a|.*|", ` + Rules + ` ] }`, "", State{true, mainFile, false}},
		"overruled": {Section, `devices/global_filter = [ "r|cdrom|" ]`, State{true, LocalFile, false}},
	} {
		root := t.TempDir()
		testutil.Must(t, os.MkdirAll(filepath.Join(root, "etc/lvm"), 0o755))
		for file, text := range map[string]string{mainFile: c.main, LocalFile: c.local} {
			if text != "" {
				testutil.Must(t, os.WriteFile(filepath.Join(root, file), []byte(text), 0o644))
			}
		}
		if got, err := Read(root); got != c.want || err != nil {
			t.Errorf("%s: got %+v, %v, want %+v", name, got, err, c.want)
		}
	}
}
