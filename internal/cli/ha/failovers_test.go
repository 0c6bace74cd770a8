package ha

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/api/apitest"
)

func TestAFailoverIsPrintedWithTheDurationOfEachStep(t *testing.T) {
	var out strings.Builder
	for _, f := range apitest.FailoverHistory() {
		printFailover(func(int64) string { return "TIME" }, &out, f)
	}
	want := `n3 stopped responding (TIME) and was fenced by redfish: n3-bmc after 2.1s.
		SID TO RECOVERED OUTCOME DATA LOSS
		vm:100 n1 after 2.15s started after 2.9s -
		vm:101 n2 after 2.16s not started yet up to 42.0 s
		n2 stopped responding (TIME) and was fenced by lease expiry after 10.5s.
		SID TO RECOVERED OUTCOME DATA LOSS
		vm:102 n1 after 10.6s stopped after 10.6s -`
	if diff := cmp.Diff(strings.Fields(want), strings.Fields(out.String())); diff != "" {
		t.Error(diff)
	}
}
