package model_test

import (
	"testing"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

func TestTheErrorForALeadingHyphenNamesTheRule(t *testing.T) {
	testutil.WantErrorWith(t, model.ValidateClusterName("-lab"), model.ErrInvalid, "without '-' at the start")
	testutil.Must(t, model.ValidateClusterName("lab-1"))
}
