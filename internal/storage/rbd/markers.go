package rbd

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"strings"

	"sauh.dev/sauh/internal/storage"
)

// markerKey starts the metadata keys of ProbeImage that hold markers, the small values through which nodes inform each
// other. The image exists in every pool that is in use, and needs no capability beyond `profile rbd`.
const markerKey = "sauh/"

// Markers implements storage.MarkerStore.
func (d *Driver) Markers(ctx context.Context, prefix string) (map[string][]byte, error) {
	out, err := d.rbd(ctx, "image-meta", "list", d.image(ProbeImage, "").spec(), "--format", "json")
	if failed := new(storage.ToolError); errors.As(err, &failed) && failed.Code == enoent &&
		!connectFailed(failed) && !unconfigured(failed) && !d.poolMissing(failed) {
		return nil, nil
	}
	if err != nil {
		return nil, d.storageError(err)
	}
	var metadata map[string]string
	if len(bytes.TrimSpace(out)) > 0 {
		if err := json.Unmarshal(out, &metadata); err != nil {
			return nil, d.unavailable("parse the output of `rbd image-meta list`: " + err.Error())
		}
	}
	markers := map[string][]byte{}
	for key, value := range metadata {
		if strings.HasPrefix(key, markerKey+prefix) {
			markers[strings.TrimPrefix(key, markerKey)] = []byte(value)
		}
	}
	return markers, nil
}

// SetMarker implements storage.MarkerStore.
func (d *Driver) SetMarker(ctx context.Context, name string, value []byte) error {
	i := d.image(ProbeImage, "")
	return d.storageError(i.onProbeImage(ctx, func() error {
		_, err := i.rbd(ctx, "image-meta", "set", i.spec(), markerKey+name, string(value))
		return err
	}))
}
