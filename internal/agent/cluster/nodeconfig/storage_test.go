package nodeconfig

import (
	"strings"
	"testing"

	"sauh.dev/sauh/internal/core/pveconf"
)

func TestNewClusterGetsLocalStorageOnlyIfConfigured(t *testing.T) {
	if got := (Config{}).InitialStorages(); got != nil {
		t.Errorf("got %q", got)
	}
	text := strings.Join(Config{LocalStorage: "/var/lib/vz"}.InitialStorages(), "\n")
	got, err := pveconf.ParseStorages([]byte(text))
	if err != nil || len(got) != 1 || got[0].Path != "/var/lib/vz" || got[0].Shared {
		t.Errorf("got %+v, %v", got, err)
	}
}
