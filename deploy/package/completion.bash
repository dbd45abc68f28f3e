. <(kvclient completion bash)
