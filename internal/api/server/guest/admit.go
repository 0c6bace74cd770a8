package guest

import (
	"context"
	"errors"
	"net/http"
	"net/url"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/model"
)

// Admission lets other handlers run the permission and parameter checks of the routes that create guests.
type Admission struct{}

type admittedKey struct{}

// Admit sends a request to this node's create route, which runs all its checks but creates nothing. It returns the
// guest that the route would have created. params must not ask for a restore.
func (Admission) Admit(
	ctx context.Context, send rest.Sender, kind model.GuestKind, params url.Values,
) (r api.CreateGuestRequest, err error) {
	ctx = context.WithValue(ctx, admittedKey{}, &r)
	err = send(ctx, http.MethodPost, "/nodes/"+rest.Localhost+"/"+kind.Type(), params, new(any))
	return r, err
}

// begin starts the creation, unless the request comes from [Admission.Admit].
func (h *Lifecycle) begin(ctx context.Context, r api.CreateGuestRequest) (upid string, err error) {
	if admitted, ok := ctx.Value(admittedKey{}).(*api.CreateGuestRequest); ok {
		*admitted = r
		return "", nil
	}
	return h.guests.Create(ctx, r)
}

// leftoverError marks an error of checkNoLeftovers: volumes of an earlier guest with the same ID may still exist.
type leftoverError struct{ error }

func (e leftoverError) Unwrap() error { return e.error }

// NeedsOtherID reports whether Admit has refused only the guest's ID.
func (Admission) NeedsOtherID(err error) bool {
	return errors.Is(err, model.ErrExists) || errors.As(err, new(leftoverError)) && errors.Is(err, model.ErrForbidden)
}
