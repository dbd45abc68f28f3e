package main

var table = []section{store, clusterInbox, sqlInbox, outbox, consumers, middleware}

var (
	languages          = []string{"Go", "Python", "TypeScript", "Java"}
	languagesAndSpring = []string{"Go", "Python", "TypeScript", "Java", "Spring"}
)

// These cells apply to several rules.
var (
	javaHasNoWatches = no("The Java client has no watches, locks or consistent listings.")
	noLoop           = no("Without Spring, the Java client has no consumer loop. Your own loop decides when to retry, " +
		"acknowledge or dead-letter a message, so turn off your library's automatic commits.")
	springUsesJava       = untested("The starter leaves this to the Java client, and no test checks it through a listener.")
	noAmbientTransaction = no("The client cannot see your database transactions. " +
		"Use the [SQL inbox](../sql/inbox.md) for work that must commit with one.")
	onlyFastAPI    = notApplicable("This concerns only FastAPI's `yield` dependencies.")
	mysqlInFullRun = fullRun("The tests run on MySQL 8.4 in the full run, and on MariaDB for every commit.")
	onlyPostgres   = no("The TypeScript SDK has only PostgreSQL's statements.")

	springKeepsItsNode = no("The application owns Spring's connections, so they " +
		"[wait for the node](../brokers/rabbitmq.md#clusters).")
	springChecksNoNode = notApplicable("The starter does not check an idle listener's node.")

	springSideEffect  = junit("neverRepeatsAFailedSideEffectUntilAnOperatorAllowsIt")
	springDeadLetters = junit("skipsDuplicatesAndDeadLettersPoisonUntilAReplay")
)

var store = section{
	"The store",
	"Outside Go, a session provides the retries and outcomes of a registered client. Spring applications use the Java client.",
	languages,
	[]rule{
		row("A write is applied once, even if its response is lost.",
			goClient("TestRetryAfterLostResponseIsDeduplicated"), allSDKs("session lost responses")),
		row("A client leaves an isolated node that is the first of a DNS name's addresses.",
			goClient("TestClientLeavesAnIsolatedNodeThatItsNameListsFirst"),
			times(3, no("The HTTP library chooses the address, so [list every node](../operations/network.md#one-address-is-enough)."))),
		row("After a timeout, you can find out whether a write was applied.",
			goClient("TestWaitReturnsResultOfTimedOutWrite"), allSDKs("session timeout")),
		row("After a registration expires, only writes that did not run are sent again.",
			goClient("TestExpiredClientResendsOnlyWritesThatDidNotRun"), allSDKs("session expiry in flight")),
		row("A write with your own idempotency key, or a journal label in Go, is applied once across restarts.",
			goClient("TestLabeledCallRunsOnce"), allSDKs("idempotency key")),
		row("A watch resumes after a disconnect without missing a change.",
			goClient("TestWatchYieldsOnlyWholeRevisions"), pythonAndTypeScript("watch cut connections"), javaHasNoWatches),
		row("Locks are granted in order, with increasing fencing tokens.",
			goClient("TestLockIsGrantedInArrivalOrder"), pythonAndTypeScript("lock queue"), javaHasNoWatches),
		row("You can replace the token in a file without a restart.",
			goClient("TestTokenFileIsReadAgain", "TestWritesSurviveTokenExpiryAndRenewal"), allSDKs("token rotation")),
		row("A token for a remote host without TLS causes a warning, or an error in Go.",
			goClient("TestTokenWithoutTLSFailsBeforeTheDeadline"), pytest("test_plaintext_token_causes_a_warning"),
			node("a token for a remote http:// endpoint causes a warning"), junit("plaintextTokenCausesAWarning")),
	},
}

var clusterInbox = section{
	"The cluster's inbox",
	"Spring means the starter in [cluster mode](../sql/spring.md#call-other-systems).",
	languagesAndSpring,
	[]rule{
		row("A duplicate does not repeat a side effect.",
			goConsumer("duplicates-external"), allSDKs("once duplicates"), springSideEffect),
		row("A transaction whose condition fails can be recorded, so that its duplicate changes nothing.",
			goClient("TestDuplicateOfGuardedElseBranchGetsTheOriginalResponse"), allSDKs("process rejected"),
			springUsesJava),
		row("A known key with different content is a conflict.",
			goConsumer("poison"), allSDKs("once conflict"), springSideEffect),
		row("A failed side effect becomes uncertain, unless you declare that it is safe to repeat.",
			goClient("TestHandleMarksMessageUncertainWhenExternalWorkFails"), allSDKs("once exception"), springSideEffect),
		row("Retries within an idempotency window send the same key downstream.",
			goClient("TestHandleRetriesInterruptedExternalWork"), allSDKs("once exception"),
			junit("retriesWithinTheWindowWithOneIdempotencyKey")),
		row("An outdated message of an entity is skipped as stale.",
			goClient("TestHandleLogsIgnoredOptionsAndStaleMessages"),
			times(2, no("These SDKs accept an entity only in the SQL inbox.")),
			shared("batch entity order", "java"), springUsesJava),
		row("Each message of a batch succeeds or fails separately.",
			goClient("TestProcessBatchFailsMessagesSeparatelyAndKeepsEntityOrder"), allSDKs("batch"),
			no("`@Once` rejects batch listeners at startup.")),
		row("Calling the client inside a database transaction, as in Django or Spring, causes a warning.",
			noAmbientTransaction, pytest("test_once_inside_a_transaction_causes_one_warning_per_consumer"),
			noAmbientTransaction, times(2, junit("warnsOnceInsideATransactionThatCanRollBack"))),
		row("You can declare a consumer's retention, and from feature level 6, omitting it later does not shorten it.",
			goClient("TestOmittedRetentionIsKeptOrItsLossIsLogged"),
			times(4, no("The SDKs have no administrative calls. Use `kvclient` or the HTTP API."))),
		row("If an operator resolves a message with a plain-text result, its duplicates succeed.",
			passes("client/idempotent", "TestCrashAfterSideEffectLeavesRequestUncertain"),
			pytest("test_an_operators_result_need_not_be_json"), node("an operator's result need not be JSON"),
			junit("operatorsResultNeedNotBeJson"),
			springUsesJava),
		row("A message with an imported key is a duplicate, whatever its content.",
			goClient("TestImportedKeysAreDuplicates"), allSDKs("imported keys"), junit("skipsAKeyImportedIntoTheCluster")),
		row("The client can import and export a consumer's records.",
			goClient("TestImportAndExportRespectPermissions"),
			times(4, no("Use [`kvclient inbox import` and `export`](../operations/migration.md)."))),
	},
}

var sqlInbox = section{
	"The SQL inbox",
	"Spring means `@Once` in its default [SQL mode](../sql/spring.md).",
	languagesAndSpring,
	[]rule{
		row("A duplicate is skipped, and a known key with different content is a conflict.",
			goSQL("TestOnceReturnsTheStoredResult"), pytest("test_conflicts"), node("conflicts"),
			junit("duplicatesGetTheStoredResultAndOtherContentConflicts"), springDeadLetters),
		row("A failed handler's changes are undone together with its key.",
			goSQL("TestOnceUndoesOnlyItsOwnChanges"), pytest("test_a_caught_exception_undoes_only_the_key_and_its_effect"),
			node("${name} undoes only the key and its effect"), junit("anyThrowableUndoesOnlyItsOwnCall"),
			junit("rollsBackTheKeyWithTheChanges")),
		row("An outdated message of an entity is skipped as stale.",
			goSQL("TestStaleMessagesAreDropped"), pytest("test_stale_messages"), node("stale messages"),
			junit("sequencesMustIncrease"), junit("evaluatesExpressionsAndNeedsNoTransactional")),
		row("Unsafe durability settings cause a warning.", allSQLInboxes("durability warning"), springUsesJava),
		row("A custom fingerprint can be stored unhashed, so that all languages agree on it.",
			allSQLInboxes("raw fingerprints"), no("`@Once` always hashes its `fingerprint` expression.")),
		row("The commit before a dead letter waits for a synchronous standby.",
			goSQL("TestRedeliveryWaitsForTheStandbyLikeAFirstDelivery"),
			pytest("test_the_commit_before_a_dead_letter_reaches_the_binary_log"),
			times(3, untested("The inbox makes the commit wait, but no test observes that."))),
		row("The inbox works on MariaDB and SQLite as well as on PostgreSQL.",
			goSQL("TestOnceReturnsTheStoredResult/mysql", "TestOnceReturnsTheStoredResult/sqlite"),
			pytest("test_duplicates_get_the_stored_result"), onlyPostgres,
			passes(sharedSuite, "TestSQLInbox/java/mysql", "TestSQLInbox/java/sqlite"), springUsesJava),
		row("The inbox works on MySQL.",
			times(2, mysqlInFullRun), onlyPostgres, mysqlInFullRun, springUsesJava),
		row("The inbox shares a transaction with an ORM, such as GORM, SQLAlchemy or JPA.",
			passes("examples/drivers", "TestRowKeyAndEventCommitTogether"),
			pytest("test_a_session_keeps_each_key_with_its_rows"),
			node("${name}: an ORM's transaction commits a key, an effect and an event together"),
			untested("The inbox takes a JDBC connection, which you must get from your ORM."),
			junit("sharesTheConnectionWithJpaAndNoticesFlushErrors")),
		row("Existing code keeps its isolation level and data source, or the difference is reported.",
			times(4, notApplicable("You begin the transaction yourself, or configure it for Go's `Run` and `Process`.")),
			junit("stopsIfAServiceLosesItsIsolationEvenIfTheErrorIsCaught", "stopsIfTheListenerSelectsAnotherTenant")),
		row("The schema option is rejected while the consumer's keys exist only in another schema.",
			goSQL("TestInboxWithSchemaDoesNotForgetKeys"), pytest("test_inbox_with_schema_does_not_forget_keys"),
			node("an inbox with a schema does not forget keys"), passes(sharedSuite, "TestSQLInbox/java/postgres"),
			junit("keepsKeysInTheConfiguredSchema")),
		row("You can import keys, and their messages are then duplicates, whatever their content.",
			goSQL("TestImportedKeysAreDuplicates"), allSQLInboxes("imported keys")[1:], junit("skipsAnImportedKey")),
		row("An import reports unfinished and dead messages, and leaves them unchanged.",
			goSQL("TestImportReportsUnfinishedKeysAndKeepsThem"),
			pytest("test_an_import_reports_existing_rows_and_leaves_them_unchanged"),
			node("an import reports existing rows and leaves them unchanged"),
			times(2, junit("importReportsExistingRowsAndLeavesThemUnchanged"))),
		row("You can export a consumer's records, and import that file.", goSQL("TestExportMovesEveryDecision"),
			times(4, no("The SDKs import only keys. A [Go program](../operations/migration.md) can move any SDK's records."))),
	},
}

var outbox = section{
	"The outbox",
	"Spring's [`Outbox` bean](../sql/spring.md#publish-events) uses Java's relay, and adds publishers for Kafka and RabbitMQ.",
	languages,
	[]rule{
		row("An event is published only if its transaction commits.",
			goSQL("TestOutboxEventSharesTheFateOfItsMessage"),
			pytest("test_exactly_the_valid_committed_events_arrive_unchanged"),
			node("exactly the valid, committed events arrive unchanged"), junit("publishesOnlyItsOwnCommittedEvents")),
		row("Events wait in order behind a failing one, while other order keys continue.",
			goSQL("TestOutboxFailureBlocksOnlyItsOrderKey"), pytest("test_a_failing_or_hanging_event_blocks_only_its_key"),
			node("a failing or hanging event blocks only its key"),
			junit("failingHungAndDamagedEventsBlockOnlyTheirOrderKeys")),
		row("Large backlogs of a few order keys do not delay the others.", allRelays("TestBusyKeysDoNotStarveOthers")),
		row("A topic that never confirms does not delay the others.", allRelays("TestSilentTopicGetsHalfOfTheSlots")),
		row("Waiting for a broker causes almost no database writes.",
			allRelays("TestHangingAttemptsAreNotRewritten", "TestOutageIsProbed")),
		row("A publisher sees an event's age and attempts, and can park it.",
			allRelays("TestPublisherSeesAttemptAndAge", "TestGiveUpParksTheEvent")),
		row("Relays that declare different destinations warn.", allRelays("TestDifferentDestinationsWarn")),
		row("A relay warns of events in other schemas that no relay publishes.",
			goSQL("TestRelayWarnsOfUnrelayedEventsInOtherSchemas"),
			pytest("test_relay_warns_of_unrelayed_events_in_other_schemas"),
			node("a relay warns of unrelayed events in other schemas"), passes(sharedSuite, "TestSQLInbox/java/postgres")),
		row("With the schema option, one relay publishes the events of all tenants.",
			goSQL("TestOutboxWithSchemaServesAllTenants"), pytest("test_outbox_with_schema_serves_all_tenants"),
			node("an outbox with a schema serves all tenants"), passes(sharedSuite, "TestSQLInbox/java/postgres")),
		row("Publishers that wait for the broker's confirmation are included.",
			passes("broker/kvrabbitmq", "TestPublisher"),
			pytest("test_a_relay_keeps_its_events_while_the_broker_is_down"),
			node("a relay keeps its events while the broker is down, and warns of an unknown result"),
			no("You supply the function that publishes. It must fail unless the broker confirms the event.")),
		row("An event is not lost if a new Kafka leader rejects one request and accepts the next.",
			passes("broker/kvkafka", "TestEventsAndDeadLettersSurviveALeaderElection"),
			pytest("test_events_survive_a_leader_election",
				"test_confirmed_events_survive_a_leader_election_while_another_event_fails"),
			node("events and dead letters survive a leader election"),
			notApplicable("You supply the function that publishes.")),
		row("A publisher leaves a RabbitMQ node that is cut off from its cluster.",
			passes("broker/kvrabbitmq", "TestPublisherLeavesAFailedNode"), pytest("test_a_publisher_leaves_a_cut_off_node"),
			node("a publisher leaves a node that is ${fault}"), springKeepsItsNode),
	},
}

var consumers = section{
	"Consumers",
	"These rules describe [Go's consumer loop](../brokers/consume.md), Spring's listeners in SQL mode, and the\n" +
		"[consumers in Python and TypeScript](../brokers/sdks.md).",
	[]string{"Go with the cluster", "Go with SQL", "Spring", "Python", "TypeScript", "Java"},
	[]rule{
		row("Killing a worker neither loses a message nor applies one twice.",
			goConsumers("random-kills"), springConsumer("random-kills"), sdkConsumers("random-kills"), noLoop),
		row("A rebalance neither loses a message nor applies one twice.",
			goConsumers("rebalance"), junit("skipsNoRecordIfADeferredCommitFails"), sdkConsumers("rebalance"), noLoop),
		row("A worker leaves a RabbitMQ node that is cut off from its cluster.",
			times(2, passes("broker/kvrabbitmq", "TestSourceLeavesACutOffNode")), springKeepsItsNode,
			pytest("test_an_idle_consumer_leaves_a_cut_off_node"), node("an idle consumer leaves a cut-off node"), noLoop),
		row("A handler that blocks its process does not fail the check of a RabbitMQ node.",
			times(2, notApplicable("A handler cannot block other goroutines.")), springChecksNoNode,
			pytest("test_a_handler_that_holds_the_gil_does_not_fail_a_check"),
			node("a blocked event loop does not fail a check"), noLoop),
		row("A worker that stays idle checks its RabbitMQ node only once a minute.",
			times(2, passes("broker/kvrabbitmq", "TestIdleSourceChecksMoreRarelyUntilItsNextDelivery")), springChecksNoNode,
			pytest("test_an_idle_worker_checks_more_rarely_until_its_next_delivery"),
			node("an idle worker checks more rarely until its next delivery"), noLoop),
		row("A message that cannot be applied is dead-lettered, and the others continue.",
			goConsumers("poison"), springConsumer("poison"), sdkConsumers("poison"), noLoop),
		row("An entity without a sequence is reported, so its messages are not dropped as stale.",
			goClient("TestRunDeadLettersMessagesWithoutSequence"), goSQL("TestForgottenSequenceIsDeadLetteredAndReplayed"),
			junit("refusesDeclaration"), times(3, notApplicable("These SDKs require a sequence with every entity."))),
		row("A message with an oversized fingerprint does not stop its worker.",
			goClient("TestRunDeadLettersMessageWithOversizedFingerprint"),
			passes("client/consume", "TestStoreNeverSeesAnInvalidMessage"),
			notApplicable("The starter hashes every fingerprint."),
			times(2, untested("The consumers hash a fingerprint, and dead-letter a message whose raw one is invalid.")), noLoop),
		row("You can replay dead letters after a repair.", goConsumers("replay"), springDeadLetters,
			pytest("test_a_dead_letter_is_labeled_and_replayed_under_its_original_key"),
			node("a dead letter is labeled and replayed under its original key on ${kind} with ${store}"), noLoop),
		row("`RetryLater` waits for a dependency without using up a message's attempts.",
			goConsumers("outage-retry-later"), springConsumer("outage-retry-later"), sdkConsumers("outage-retry-later"), noLoop),
		row("When every message fails, a breaker treats that as an outage.",
			goConsumers("outage-breaker"),
			no("The starter recognizes an outage only by its [exception](../sql/spring.md#failures)."),
			times(2, no("These consumers have no breaker. Raise `RetryLater` when a dependency is down.")), noLoop),
		row("Failure counts survive a restart.",
			goClient("TestTaskFailureCountSurvivesARestart"), goSQL("TestFailuresAreCountedAcrossWorkers"),
			junit("keepsFailureCountsAcrossARestart"),
			pytest("test_failure_counts_survive_a_restart"), node("failure counts survive a restart with ${library}"), noLoop),
		row("A message that crashes its worker is isolated.", goConsumers("crash-loop"),
			no("The starter counts only the attempts that end with an exception."),
			times(2, no("With a cluster and one handler, you can set a [crash limit](../brokers/sdks.md#with-a-cluster).")),
			noLoop),
	},
}

var middleware = section{
	"The middleware",
	"These rules are for the [cluster's middleware](../messages/cluster-middleware.md). There is none for Java or Spring.",
	[]string{"Go", "ASGI", "Express"},
	[]rule{
		row("A retry gets the stored response, even from a service in another language.", allMiddlewares("replay")),
		row("A retry waits briefly for the response of a running attempt.", allMiddlewares("waiting retries")),
		row("A changed request that reuses a key is told to use a new one.", allMiddlewares("amended request")),
		row("After an uncaught error or status 408, 425, 429 or 500, a retry does not run the handler by default.",
			allMiddlewares("failures")),
		row("A dependency that could commit after the response causes a warning.",
			onlyFastAPI, pytest("test_a_dependency_that_ends_after_the_response_causes_one_warning_per_route"),
			onlyFastAPI),
		row("A webhook with an imported key gets status 200, and does not run the handler.", allMiddlewares("imported key")),
		row("A middleware that is mounted twice acts as one.", allMiddlewares("mounted twice")),
		row("If the cluster rejects the service's token, the response is stored once access is restored.",
			passes("client/idempotent", "TestResponseIsStoredAfterAccessIsRestored"),
			pytest("test_a_response_is_stored_after_access_is_restored"),
			node("a response is stored when access is restored after ${code}")),
	},
}
