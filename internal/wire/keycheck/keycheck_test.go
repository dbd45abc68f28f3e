package keycheck

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestOnlyKeysThatMessagesWouldShareHaveAProblem(t *testing.T) {
	for _, key := range []string{"null", "<nil>", "None:None", " undefined/NaN ", "[object Object]", "order/%!s(<nil>)",
		"order/1.2345678901234568e+18", "1.23456789012345677E18", "-1.23456789E18", "id1.23456789E18"} {
		assert.NotEmpty(t, Problem(key, ""), key)
		assert.NotEmpty(t, Problem("key", key), key)
	}
	for _, key := range []string{"", "-", "none", "nullable", "order/None", "é null", "1234567890123456789",
		"1.2345678e+07", "7.12345E67-9ABC", "<20270110065915.123456789E23@mail.example.com>"} {
		assert.Empty(t, Problem(key, key), key)
	}
}

func BenchmarkProblem(b *testing.B) {
	for b.Loop() {
		Problem("order-9527/payment", "account-17")
	}
}
