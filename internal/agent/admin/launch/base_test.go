package launch_test

import (
	"archive/tar"
	"bytes"
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

// watchedStore calls read before it reads the key that reserves a guest's ID.
type watchedStore struct {
	store.Store
	read func() error
}

func (s watchedStore) Get(ctx context.Context, key string, c store.Read) (store.KV, error) {
	if strings.HasPrefix(key, model.VMIDPrefix) {
		if err := s.read(); err != nil {
			return store.KV{}, err
		}
	}
	return s.Store.Get(ctx, key, c)
}

func TestSlowTemplateImportKeepsRenewingItsClaim(t *testing.T) {
	f := newFixture(t)
	f.service.RenewClaimsEvery(10 * time.Millisecond)
	st := f.service.Store
	f.service.Store = watchedStore{st, func() error { // the last step of preparing a template
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		for ; ; time.Sleep(5 * time.Millisecond) {
			all, _, err := st.List(ctx, "launch/base/", store.Linearizable)
			if err != nil || all[0].ModRevision > all[0].CreateRevision {
				return errors.Join(err, ctx.Err())
			}
		}
	}}
	f.mustLaunch(vm + "network=none")
	_, log, err := f.launch(vm + "network=none")
	if err != nil || strings.Contains(log, "preparing the image") || len(f.templates()) != 1 {
		t.Errorf("there are %d templates after %s: %v", len(f.templates()), log, err)
	}
}

func TestAnOCIImageGetsNoTemplate(t *testing.T) {
	f := newFixture(t)
	var archive bytes.Buffer
	w := tar.NewWriter(&archive)
	testutil.Must(t, errors.Join(w.WriteHeader(&tar.Header{Name: "oci-layout"}), w.Close()))
	f.write("template/cache/app.tar", archive.Bytes())
	_, log, err := f.launch("image=cache:vztmpl/app.tar network=none start=0 disk=1") // it fails for lack of layers
	if !strings.Contains(log, "creating CT") || strings.Contains(log, "preparing the image") {
		t.Errorf("the log is %s: %v", log, err)
	}
}

func TestFailedLaunchReportsIfItsGuestMayRemain(t *testing.T) {
	f := newFixture(t)
	f.write("import/debian.raw", nil)
	st := f.service.Store
	for _, lookup := range []error{nil, store.ErrNoQuorum} {
		f.service.Store = watchedStore{st, func() error { return lookup }}
		_, log, err := f.launch(vm + "network=none full=1")
		if err == nil || log == "" || api.LaunchMayRemain(err.Error()) != (lookup != nil) {
			t.Errorf("with the lookup's error %v, got %v", lookup, err)
		}
	}
}
