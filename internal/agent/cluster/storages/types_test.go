package storages

import (
	"errors"
	"testing"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/testutil"
)

func TestEveryTypeWithDisksHasADriverAndAStreamFormat(t *testing.T) {
	const options = "\tpath /srv/x\n\tserver 127.0.0.1\n\texport /x\n\tclient qemu\n\tpool x\n\tvgname x\n" +
		"\tthinpool x\n"
	for _, name := range pveconf.StorageTypeNames() {
		if name == pveconf.TypeKopia {
			continue
		}
		all := testutil.Value(pveconf.ParseStorages([]byte(name + ": store\n" + options)))(t)
		set := Set{Node: "n1", All: all, local: &storageLocal{}}
		if _, err := set.Driver("store"); err != nil || set.TypeOf("store").Stream == "" {
			t.Errorf("type %s: stream format %q, error %v", name, set.TypeOf("store").Stream, err)
		}
	}
	set := Set{Node: "n1", All: []pveconf.Storage{{ID: "store", Type: "new", Path: "/srv/x"}}, local: &storageLocal{}}
	if _, err := set.Driver("store"); !errors.Is(err, model.ErrUnavailable) || set.TypeOf("store").Stream != "" {
		t.Errorf("an unknown type: stream format %q, error %v", set.TypeOf("store").Stream, err)
	}
}
