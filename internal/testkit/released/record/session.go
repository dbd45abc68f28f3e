package main

// session is a sequence of requests that creates every kind of stored state and every kind of
// user-visible output. Its fencing tokens are hard-coded, and increase by one each time processing
// of a message begins.
var session = []step{
	{Request: "kvclient settings set client_ttl_min_ms=1000 max_value_bytes=2097152"},
	{Request: "kvclient settings set max_value_bytes=1"},
	{Request: "kvclient put greeting olá"},
	{Request: "kvclient put greeting hello --prev"},
	{Request: "kvclient put session/7 open --ttl 1000h"},
	{Request: "kvclient put session/8 open"},
	{Request: "kvclient delete session/8"},
	{Request: "kvclient delete session/9 --prefix"},
	{Request: "kvclient get greeting"},
	{Request: "kvclient get session/7"},
	{Request: "kvclient get session/8"},
	{Request: "kvclient incr visits --by 41"},
	{Request: "kvclient incr greeting"},
	{Request: "kvclient append log line"},
	{Request: "kvclient cas leader me --absent"},
	{Request: "kvclient cas leader you --absent"},
	{Request: "kvclient txn", Input: `{"compare":[{"key":"leader","exists":true}],"then":[{"put":{"key":"binary","value_base64":"/w=="}},{"get":{"key":"greeting"}},{"increment":{"key":"visits","by":1}}]}`},
	{Request: "kvclient txn", Input: `{"than":[]}`},
	{Request: "kvclient list --values"},
	{Request: "kvclient put"},

	{Request: "PUT /v1/kv/http", Input: "first", Key: "put"},
	{Request: "POST /v1/incr/orders", Key: "order-9527"},
	{Request: "POST /v1/incr/orders", Key: "order-9528"},
	{Request: "POST /v1/incr/greeting", Key: "not-a-number"},
	{Request: "POST /v1/txn", Input: `{"then":[{"append":{"key":"log","suffix":"s"}}]}`, Key: "txn"},

	{Request: "kvclient inbox consumer payments --retention 720h --result-retention 360h"},
	{Request: "POST /v1/inbox/begin/payments/working", Input: `{"owner":"a","lease_ms":43200000,"correlation_id":"c"}`},
	{Request: "POST /v1/inbox/begin/payments/released", Input: `{"owner":"b"}`},
	{Request: "POST /v1/inbox/abandon/payments/released", Input: `{"fence":2,"not_sent":true}`},
	{Request: "POST /v1/inbox/begin/payments/uncertain", Input: `{"owner":"c","external":true,"span_ms":0}`},
	{Request: "POST /v1/inbox/abandon/payments/uncertain", Input: `{"fence":3}`},
	{Request: "POST /v1/inbox/begin/payments/refused", Input: `{"owner":"d","body":"EUR 5"}`},
	{Request: "POST /v1/inbox/abandon/payments/refused", Input: `{"fence":4,"give_up":true,"reason":"no such account","body":"EUR 5"}`},
	{Request: "kvclient inbox process payments done --body USD --result paid", Input: `{"then":[{"increment":{"key":"accounts/alice","by":-100}}]}`},
	{Request: "kvclient inbox process payments done --body EUR"},
	{Request: "POST /v1/inbox/process/payments/second", Input: `{"entity":"alice","sequence":2}`},
	{Request: "POST /v1/inbox/process/payments/first", Input: `{"entity":"alice","sequence":1}`},
	{Request: "POST /v1/inbox/begin/payments/settled", Input: `{"owner":"e","external":true,"span_ms":0}`},
	{Request: "POST /v1/inbox/abandon/payments/settled", Input: `{"fence":5}`},
	{Request: "kvclient inbox resolve payments settled --applied --result paid"},
	{Request: "kvclient inbox resolve payments settled --applied"},
	{Request: "POST /v1/inbox/begin/payments/again", Input: `{"owner":"f","body":"BRL 9"}`},
	{Request: "POST /v1/inbox/abandon/payments/again", Input: `{"fence":6,"give_up":true,"body":"BRL 9"}`},
	{Request: "kvclient inbox redrive payments again --as again/2"},

	{Request: "kvclient status"},
	{Request: "kvclient member list"},
	{Request: "kvclient member transfer-leader"},
	{Request: "kvclient clients"},
	{Request: "kvclient version"},
	{Request: "kvclient drill --ops 10"},
	{Request: "kvnode admin state"},
	{Request: "kvnode admin snapshot"},
	{Request: "kvnode admin clear-alarm"},
	{Request: "kvnode --log-level loud"},
	{Request: "GET /livez"},
	{Request: "GET /readyz?verbose"},
	{Request: "GET /nothing"},
}

// reads lists requests that together return all the state that the session creates.
var reads = []step{
	{Request: "kvclient list --values"},
	{Request: "kvclient get session/7"},
	{Request: "kvclient settings"},
	{Request: "kvclient inbox consumers"},
	{Request: "kvclient inbox consumer payments"},
	{Request: "kvclient inbox list payments --state in_progress"},
	{Request: "kvclient inbox list payments --state completed"},
	{Request: "kvclient inbox list payments --state released"},
	{Request: "kvclient inbox list payments --state uncertain"},
	{Request: "kvclient inbox list payments --state stale"},
	{Request: "kvclient inbox list payments --state dead"},
	{Request: "kvclient inbox get payments done"},
	{Request: "kvclient inbox dead-letters payments"},
	{Request: "kvclient inbox dead-letter payments refused"},
	{Request: "kvclient inbox dead-letter payments again"},
	{Request: "kvclient inbox stats"},
	{Request: "GET /v1/kv/greeting"},
}

// levelTwo exercises the features that release 0.2.0 added (feature level 2).
var levelTwo = []step{
	{Request: "kvclient incr stock --by 5 --min 0"},
	{Request: "kvclient incr stock --by -6 --min 0"},
	{Request: "POST /v1/incr/stock?by=-7&min=0", Key: "below-min"},
	{Request: "kvclient txn", Input: `{"compare":[{"key":"stock","op":">","number":2}],"then":[{"increment":{"key":"stock","by":-3,"min":0}}]}`},
	{Request: "kvclient role set shop --read greeting --write orders/* --write-messages payments"},
	{Request: "kvclient role set operator --operate"},
	{Request: "kvclient user set anna shop"},
	{Request: "kvclient user set bruno operator"},
	{Request: "kvclient user set carla missing"},
	{Request: "kvclient token create bruno --ttl 720h"},
	{Request: "kvclient token list"},
	{Request: "kvclient user list"},
	{Request: "kvclient role list"},
	{Request: "kvclient user delete bruno"},
	{Request: "kvnode config check"},
}

// levelThree exercises the features that release 0.3.0 added (feature level 3).
var levelThree = []step{
	{Request: "kvclient settings set inbox_memory_bytes=1GiB inbox_consumer_records=5000 ephemeral_keys_per_client=50"},
	{Request: "PUT /v1/inbox/consumer/mail", Input: `{"retention_ms":7200000,"redelivery_horizon_ms":3600000}`},
	{Request: "PUT /v1/inbox/consumer/mail", Input: `{"retention_ms":1800000}`},
	{Request: "kvclient role set dashboard --monitor"},
	{Request: "POST /v1/inbox/begin/mail/failing", Input: `{"owner":"g","external":true,"span_ms":86400000}`},
	{Request: "POST /v1/inbox/release/mail/failing", Input: `{"fence":7,"reason":"timed out"}`},
	{Request: "POST /v1/inbox/begin/mail/readmitted", Input: `{"owner":"h"}`},
	{Request: "POST /v1/inbox/abandon/mail/readmitted", Input: `{"fence":8,"give_up":true,"reason":"no such address"}`},
	{Request: "kvclient inbox retry mail readmitted"},
	{Request: "kvclient inbox retry mail readmitted"},
	{Request: "kvclient inbox pause --all"},
	{Request: "kvclient inbox resume --all"},
	{Request: "kvclient inbox pause mail"},
	{Request: "POST /v1/inbox/process/mail/paused", Input: `{}`},
	{Request: "kvclient once report monday -- true"},
	{Request: "kvclient once report monday -- false"},
	{Request: "kvclient lock deploy -- true"},
	{Request: "kvclient holder deploy"},
	{Request: "kvclient put greeting late --fence deploy#00000000000000000001"},
	{Request: "kvclient watch greeting --after 0 --count 1"},
	{Request: "kvclient list --values --consistent"},
	{Request: "GET /v1/clients"},
}

// levelThreeReads lists requests that return the state that levelThree creates. The last two
// requests are duplicates of archived messages, so they return the original results.
var levelThreeReads = []step{
	{Request: "kvclient inbox get mail failing"},
	{Request: "kvclient inbox get mail readmitted"},
	{Request: "kvclient inbox get report monday"},
	{Request: "kvclient inbox consumer mail"},
	{Request: "kvclient inbox process payments done --body USD"},
	{Request: "POST /v1/inbox/process/payments/second", Input: `{"entity":"alice","sequence":2}`},
}

// levelFour exercises the features that release 0.4.0 added (feature level 4). Those that need a
// value from an earlier response, or have to wait, are in levelfour.go.
var levelFour = []step{
	{Request: "kvclient settings set max_clients_per_user=100"},
	{Request: "kvclient import", Input: `{"keys":[{"key":"imported","value":"1"},{"key":"greeting","value":"ignored"}]}`},
	{Request: "kvclient clock reset-mark"},
	{Request: "POST /v1/clients/register?name=batch", Secret: "000102030405060708090a0b0c0d0e0f"},
	{Request: "kvclient clients expire --name batch"},
	{Request: "POST /v1/clients/expire?ids=999"},

	{Request: "kvclient inbox stop shipping held --reason recalled"},
	{Request: "POST /v1/inbox/process/shipping/held", Input: `{}`},
	{Request: "kvclient inbox unstop shipping held --if-version 0000000000000000"},
	{Request: "POST /v1/inbox/stop/shipping/resumed", Input: `{}`},
	{Request: "POST /v1/inbox/unstop/shipping/resumed", Input: `{}`},
	{Request: "kvclient inbox stop shipping unseen"},
	{Request: "kvclient inbox resolve shipping unseen --applied --result manual"},

	{Request: "kvclient inbox stop shipping corrected"},
	{Request: "kvclient inbox resolve shipping corrected --dead --reason misspelled"},
	{Request: "kvclient inbox process shipping corrected --body Lisbn"},
	{Request: "kvclient inbox retry shipping --all --dry-run"},
	{Request: "kvclient inbox retry shipping corrected --corrected-body -", Input: "Lisbon"},
	{Request: "kvclient inbox discard shipping --key-prefix none --yes"},

	{Request: "POST /v1/inbox/begin/shipping/leased",
		Input: `{"owner":"i","external":true,"span_ms":86400000,"lease_ms":43200000,"entity":"parcel","sequence":1}`},
}

// levelFourReads lists requests that return the state that levelFour creates. The last three change
// nothing: one message is stopped, one waits for the lease on its entity, and one was resolved.
var levelFourReads = []step{
	{Request: "kvclient inbox list shipping --state stopped"},
	{Request: "GET /v1/inbox/stopped/shipping"},
	{Request: "kvclient inbox get shipping unseen"},
	{Request: "kvclient inbox get shipping leased"},
	{Request: "kvclient inbox dead-letters shipping"},
	{Request: "GET /v1/inbox/dead-letters/shipping?error=misspelled"},
	{Request: "POST /v1/inbox/process/shipping/held", Input: `{}`},
	{Request: "POST /v1/inbox/process/shipping/next", Input: `{"entity":"parcel","sequence":2}`},
	{Request: "kvclient inbox process shipping unseen --body anything"},
}

// levelFive exercises the features that release 0.5.0 added (feature level 5). The messages of its
// batch are applied, duplicated, in conflict, rejected and skipped. See also levelfive.go.
var levelFive = []step{
	{Request: "kvclient settings set inbox_records=5000000000 inbox_bytes=8TiB"},
	{Request: "kvclient capacity --rate 200/s"},
	{Request: "POST /v1/inbox/process-batch/tickets", Input: `{"messages":[
		{"key":"sold","body":"1","result":"seat 1","txn":{"then":[{"increment":{"key":"sold","by":1}}]}},
		{"key":"sold","body":"1"},
		{"key":"sold","body":"2"},
		{"key":"refund","entity":"show","sequence":1,"txn":{"then":[{"increment":{"key":"sold","by":-2,"min":0}}]}},
		{"key":"skipped","entity":"show","sequence":2}]}`},
}

// levelSix exercises the features that release 0.6.0 added (feature level 6). The second
// declaration omits the retention, and the last import is rejected for its stopped key. See also
// levelsix.go.
var levelSix = []step{
	{Request: "PUT /v1/inbox/consumer/vouchers", Input: `{"retention_ms":3000000000}`},
	{Request: "PUT /v1/inbox/consumer/vouchers", Input: `{"result_retention_ms":2000000000}`},
	{Request: "POST /v1/inbox/process/vouchers/issued", Input: `{"entity":"campaign","sequence":3}`},
	{Request: "kvclient inbox stop vouchers held --reason recalled"},
	{Request: "kvclient inbox import vouchers - --dry-run", Input: "redeemed\nissued\n"},
	{Request: "kvclient inbox import vouchers - --result migrated", Input: "redeemed\nissued\n"},
	{Request: "kvclient inbox import vouchers -", Input: "held\n"},
}

// levelSixReads lists requests that return the state that levelSix creates.
var levelSixReads = []step{
	{Request: "kvclient inbox consumer vouchers"},
	{Request: "kvclient inbox get vouchers redeemed"},
	{Request: "POST /v1/inbox/process/vouchers/redeemed", Input: `{"body":"anything"}`},
}

// inspection exercises the commands that release 0.7.0 added, which need no feature level. It runs
// while a lock is held. Client 1 is registered, and client 999 has never existed.
var inspection = []step{
	{Request: "kvclient locks"},
	{Request: "GET /v1/locks"},
	{Request: "kvclient clients show 1"},
	{Request: "kvclient clients show 999"},
	{Request: "GET /v1/clients/show?id=1"},
	{Request: "kvclient list --count"},
	{Request: "kvclient capacity --rate 200/s --txn-keys 2"},
	{Request: "kvclient inbox list payments --idempotency-key unused"},
	{Request: "kvclient inbox close-requests payments --older-than 24h"},
	{Request: "kvclient inbox consumer requests --retention 24h --result-retention 24h"},
	{Request: "kvclient inbox close-requests requests --older-than 24h"},
}

// levelSeven exercises the features that release 0.9.0 added (feature level 7). Each key ends with
// a TTL that no other key has, which shows the request that set it.
var levelSeven = []step{
	{Request: "kvclient put carts/kept empty --ttl 2000h"},
	{Request: "kvclient put carts/kept book --keep-ttl --prev"},
	{Request: "PUT /v1/kv/carts/kept?keep_ttl=true", Input: "books", Key: "keep-ttl"},
	{Request: "kvclient put carts/missing book --keep-ttl"},
	{Request: "PUT /v1/kv/carts/missing?keep_ttl=true", Input: "book", Key: "keep-ttl-missing"},

	{Request: "kvclient put carts/extended pen --ttl 1h"},
	{Request: "kvclient refresh carts/extended --ttl 3000h"},
	{Request: "kvclient put carts/limited ink"},
	{Request: "POST /v1/refresh/carts/limited?ttl=4000h", Key: "refresh"},
	{Request: "kvclient put carts/expired map --ttl 1000h"},
	{Request: "kvclient refresh carts/expired --ttl 1ms"},
	{Request: "kvclient refresh carts/missing --ttl 1h"},
	{Request: "POST /v1/refresh/carts/missing?ttl=1h", Key: "refresh-missing"},

	{Request: "kvclient put carts/ordered lamp"},
	{Request: "kvclient txn", Input: renewalTxn},
	{Request: "POST /v1/txn", Input: renewalTxn, Key: "renewal"},
	renewalMessage,
}

// renewalTxn refreshes a key that exists and one that does not, and then changes the first.
const renewalTxn = `{"then":[
	{"refresh":{"key":"carts/ordered","ttl_ms":18000000000}},
	{"refresh":{"key":"carts/missing","ttl_ms":18000000000}},
	{"put":{"key":"carts/ordered","value":"lamps","keep_ttl":true}}]}`

var renewalMessage = step{Request: "POST /v1/inbox/process/checkout/renewed", Input: `{"txn":` + renewalTxn + `}`}

// levelSevenReads lists requests that return the state that levelSeven creates, with the options
// for listings that came in the same release. Their bounds exclude the key that expires. The last
// request is a duplicate, so it returns the original results.
var levelSevenReads = []step{
	{Request: "kvclient list carts/ --values --reverse --limit 2"},
	{Request: "kvclient list carts/k --consistent"},
	{Request: "GET /v1/kv?prefix=carts/&reverse=true&limit=2"},
	{Request: "GET /v1/kv?start=carts/extended&end=carts/limited"},
	renewalMessage,
}

// levelEight exercises the features that release 0.11.0 added (feature level 8). The wallet's last
// debits fail at its balance and at a later key. The dead letter keeps an entity that a newer
// message has advanced, and the raised retention applies to the undeclared consumers.
var levelEight = []step{
	{Request: "kvclient put wallet/balance 30"},
	{Request: "kvclient txn", Input: debitTxn},
	{Request: "POST /v1/txn", Input: debitTxn, Key: "debit"},
	debitMessage,
	{Request: "POST /v1/txn", Input: debitTxn, Key: "debit-declined"},
	{Request: "POST /v1/txn", Key: "overdraft", Input: `{"then":[{"increment":{"key":"wallet/balance","by":-1,"min":0}}]}`},
	{Request: "kvclient put wallet/closed/summary 0"},
	{Request: "POST /v1/txn", Key: "later-key", Input: `{"then":[{"put_next":{"prefix":"wallet/closed/","value":"1"}}]}`},

	{Request: "POST /v1/inbox/process/wallet/newer", Input: `{"entity":"account","sequence":2}`},
	{Request: "POST /v1/inbox/process/wallet/newer", Input: `{"body":"conflict","entity":"account","sequence":1}`},
	{Request: "kvclient settings set inbox_retention_ms=20d"},
}

// debitTxn takes 10 from the wallet and appends an entry, if the balance is from 10 to 30.
const debitTxn = `{
	"compare":[{"key":"wallet/balance","op":">=","number":10},{"key":"wallet/balance","op":"<=","number":30}],
	"then":[{"increment":{"key":"wallet/balance","by":-10}},{"put_next":{"prefix":"wallet/entries/","value":"-10"}}]}`

var debitMessage = step{Request: "POST /v1/inbox/process/wallet/debit", Input: `{"txn":` + debitTxn + `}`}

// levelEightReads lists requests that return the state that levelEight creates, with the option for
// listings that came in the same release. The last request is a duplicate, so it returns the key
// that the original created.
var levelEightReads = []step{
	{Request: "kvclient list wallet/ --values --after wallet/balance"},
	{Request: "kvclient inbox consumer wallet"},
	{Request: "kvclient inbox dead-letters wallet"},
	debitMessage,
}
