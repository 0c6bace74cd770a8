package pveconf_test

import (
	"fmt"
	"testing"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/testutil"
)

func TestEveryVolumeOfAContainerIsBackedUpUnlessItOptsOut(t *testing.T) {
	g, err := pveconf.ParseAt(model.CT.ConfigKey("n1", 100), []byte("rootfs: nas:r\nmp0: nas:a,mp=/a\n"+
		"mp1: nas:b,mp=/b,backup=0\nmp2: nas:c,mp=/c,backup=1\nmp3: /srv,mp=/d\nunused0: nas:e\n"))
	testutil.Must(t, err)
	if got, want := fmt.Sprint(g.BackupDisks()), "[rootfs (nas:r) mp0 (nas:a) mp2 (nas:c)]"; got != want {
		t.Errorf("included: got %s, want %s", got, want)
	}
	const omitted = "[mp1 (nas:b): disabled mp3 (/srv): not a volume unused0 (nas:e): not attached]"
	if got := fmt.Sprint(g.BackupOmissions()); got != omitted {
		t.Errorf("omitted: got %s, want %s", got, omitted)
	}
}
