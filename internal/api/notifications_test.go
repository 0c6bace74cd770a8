package api_test

import (
	"strings"
	"testing"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/notify"
	"sauh.dev/sauh/internal/testutil"
)

func TestMisspelledMatcherTypeIsReported(t *testing.T) {
	c := testutil.Value(notify.Parse([]byte("matcher: ops\n\tmatch-field exact:type=failovr\n"), nil))(t)
	got := strings.Join(api.NotificationStatusOf(c, &notify.State{}).Problems, "\n")
	if !strings.Contains(got, `matcher ops: no notification has the type "failovr"; the types are `) {
		t.Errorf("problems: %q", got)
	}
}
