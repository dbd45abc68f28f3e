package main

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
)

func TestUserNameIsParsedFromErrorMessageOfOlderNodes(t *testing.T) {
	const message = "user anna needs the administer permission"
	require.Equal(t, "bruno", deniedUser(&client.Error{User: "bruno", Message: message}))
	require.Equal(t, "anna", deniedUser(&client.Error{Message: message}))
	require.Empty(t, deniedUser(&client.Error{Message: "permission denied"}))
}
