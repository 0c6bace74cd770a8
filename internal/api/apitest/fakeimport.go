package apitest

import (
	"context"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
)

// importRole accepts every guest. It serves the tests of containers, whose volumes a real node inspects.
type importRole struct{ f *Fake }

func (importRole) CheckImport(context.Context, model.VMID, []byte) (api.ImportCheck, error) {
	return api.ImportCheck{}, nil
}

func (r importRole) ImportGuest(_ context.Context, id model.VMID, file []byte) error {
	return r.f.call("Import.ImportGuest", "%d %q", id, file)
}
