package command

import (
	"strconv"
)

// ExitStatus is an error that ends the program with this exit status and no message.
type ExitStatus int

func (e ExitStatus) Error() string { return "exit status " + strconv.Itoa(int(e)) }
