package apitest_test

import (
	"testing"

	"sauh.dev/sauh/internal/api/apitest"
)

func TestTheFakeKeepsTheContract(t *testing.T) {
	apitest.Run(t, func(*testing.T) apitest.World {
		f := apitest.New().AddContainer()
		f.Guests[len(f.Guests)-1].Status = "stopped"
		return apitest.World{
			Backend: f.Backend(), Own: 100, Container: 200, Other: 102, Free: 999, Storage: "nas", Member: "n2",
		}
	})
}
